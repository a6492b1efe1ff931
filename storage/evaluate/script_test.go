package evaluate_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// TestDataDriven runs the scripts in testdata/evaluator. Each begins with an empty store, whose
// leases have a minimum TTL of 2 s.
func TestDataDriven(t *testing.T) {
	datadriven.Walk(t, "testdata/evaluator", func(t *testing.T, path string) {
		s := newScript(t)
		datadriven.RunTest(t, path, s.run)
	})
}

// script holds an Evaluator, a store, and the entries that are evaluated but not yet applied.
type script struct {
	tb    testing.TB
	db    *engine.DB
	store *mvcc.Store
	eval  *evaluate.Evaluator
	// inFlight holds the entries that are evaluated but not yet applied.
	inFlight [][]byte
	// revision is the last assigned revision.
	revision int64
	// leases holds the applied leases.
	leases map[int64]bool
	// index is the index of the last applied entry.
	index    uint64
	panicked []string
}

func newScript(tb testing.TB) *script {
	tb.Helper()
	s := &script{tb: tb, leases: map[int64]bool{}, revision: mvcc.FirstRevision}
	var err error
	s.db, err = engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 256 << 10,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(tb, err)
	s.store, err = mvcc.Open(s.db, mvcc.CoreGroup)
	require.NoError(tb, err)
	s.eval = evaluate.New(s.store, mvcc.CoreGroup, evaluate.Config{
		Leases: s, MinTTL: 2,
		Next:     func() int64 { s.revision++; return s.revision },
		Panicked: func(_ evaluate.Op, cause any, _ []byte) { s.panicked = append(s.panicked, fmt.Sprint(cause)) },
	})
	return s
}

// Exists implements evaluate.Leases.
func (s *script) Exists(id int64) bool { return s.leases[id] }

// Joined implements evaluate.Leases.
func (s *script) Joined(int64, mvcc.GroupID) bool { return false }

// Groups implements evaluate.Leases.
func (s *script) Groups(int64) []mvcc.GroupID { return nil }

func (s *script) run(t *testing.T, d *datadriven.TestData) string {
	t.Helper()
	switch d.Cmd {
	// "entry" evaluates the lines below it as one log entry. If that entry is not empty, it is put in flight.
	// Each line is a request:
	//
	//	put KEY VALUE [lease=ID] [prev] [ignore-value] [ignore-lease]
	//	del KEY [END] [prev]
	//	range KEY [END] [@REVISION] [limit=N] [keys-only] [count-only]
	//	      [sort=key|version|create|mod|value/none|ascend|descend]
	//	      [min-mod=N] [max-mod=N] [min-create=N] [max-create=N]
	//	txn { COMPARE; ... } { REQUEST; ... } { REQUEST; ... }
	//	      a COMPARE is: value|version|create|mod|lease KEY [END] =|!=|<|> X
	//	compact REVISION, grant ID TTL, revoke ID, checkpoint ID SECONDS
	//	panic [KEY]         a txn that puts KEY (by default "panic"), and then panics
	//
	// A word that begins with a quote is a Go string.
	case "entry":
		return s.entry(t, d.Input)

	// "apply [entries=N]" applies the oldest entries in flight, by default all.
	case "apply":
		n := len(s.inFlight)
		d.MaybeScanArgs(t, "entries", &n)
		s.apply(n)
		return s.state()

	// "lose" drops the newest entry in flight, as can happen when an epoch ends.
	case "lose":
		s.inFlight = s.inFlight[:len(s.inFlight)-1]
		return s.state()

	// "reset" restarts the evaluator from the applied state.
	case "reset":
		s.eval.Reset()
		s.revision = s.store.Revision()
		return s.state()

	// "read" answers ranges and read-only txns from the applied state.
	case "read":
		return s.read(t, d.Input)

	// "stream" answers a range key by key.
	case "stream":
		return s.stream(t, d.Input)

	default:
		t.Fatalf("unknown command %q", d.Cmd)
		return ""
	}
}

func (s *script) state() string {
	return fmt.Sprintf("applied to %d, in flight to %d in %d entries", s.store.Revision(), s.revision, s.eval.InFlight())
}

func (s *script) entry(t *testing.T, input string) string {
	t.Helper()
	var out []string
	s.eval.Begin([]byte("prefix"))
	for line := range strings.Lines(input) {
		op := parseLine(t, line)
		res, err := s.eval.Do(context.Background(), op)
		out = append(out, sim.FormatResult(op, res, err))
	}
	encoded, ok := s.eval.Seal(len("prefix"))
	if !ok {
		return strings.Join(append(out, "no entry"), "\n")
	}
	require.Equal(t, "prefix", string(encoded[:6]))
	s.inFlight = append(s.inFlight, encoded[6:])
	require.Equal(t, len(s.inFlight), s.eval.InFlight())
	return strings.Join(out, "\n")
}

// apply applies the oldest n entries in flight, and calls Evaluator.Applied after each.
func (s *script) apply(n int) {
	for range n {
		s.index++
		b := s.store.NewBatch()
		require.NoError(s.tb, b.Add(s.index, 1, s.inFlight[0]))
		out, err := b.Commit()
		require.NoError(s.tb, err)
		s.inFlight = s.inFlight[1:]
		for _, l := range out.Leases {
			switch l.Kind {
			case mvcc.LeaseGranted:
				s.leases[l.ID] = true
			case mvcc.LeaseRevoked:
				delete(s.leases, l.ID)
			case mvcc.LeaseCheckpointed, mvcc.LeaseJoined, mvcc.LeaseLeft:
			}
		}
		s.eval.Applied()
	}
}

func (s *script) read(t *testing.T, input string) string {
	t.Helper()
	var out []string
	for line := range strings.Lines(input) {
		op := parseLine(t, line)
		var res evaluate.Result
		var err error
		if r, ok := op.(*evaluate.Range); ok {
			res, err = evaluate.Read(context.Background(), s.store, s.store.Revision(), r)
		} else {
			res, err = evaluate.ReadTxn(context.Background(), s.store, s.store.Revision(), op.(*evaluate.Txn))
		}
		out = append(out, sim.FormatResult(op, res, err))
	}
	return strings.Join(out, "\n")
}

func (s *script) stream(t *testing.T, input string) string {
	t.Helper()
	r := parseLine(t, input).(*evaluate.Range)
	res, err := sim.Collect(r, func(w *evaluate.Walk) (evaluate.Result, error) {
		return evaluate.Stream(context.Background(), s.store, s.store.Revision(), r, w)
	})
	return sim.FormatResult(r, res, err)
}

// A parser reads the words of one request.
type parser struct {
	t     *testing.T
	words []string
}

func parseLine(t *testing.T, line string) evaluate.Op {
	t.Helper()
	p := &parser{t: t}
	for line = strings.TrimSpace(line); line != ""; line = strings.TrimSpace(line) {
		if line[0] != '"' {
			end := strings.IndexAny(line, " ;\n")
			if end == 0 {
				end = 1 // The word is a semicolon.
			}
			if end < 0 {
				end = len(line)
			}
			p.words, line = append(p.words, line[:end]), line[end:]
			continue
		}
		quoted, err := strconv.QuotedPrefix(line)
		require.NoError(t, err)
		word, err := strconv.Unquote(quoted)
		require.NoError(t, err)
		p.words = append(p.words, "\x00string"+word)
		line = line[len(quoted):]
	}
	op := p.op()
	require.Empty(t, p.words, "%s", line)
	return op
}

func (p *parser) peek() string {
	if len(p.words) == 0 {
		return ""
	}
	return p.words[0]
}

func (p *parser) next() string {
	p.t.Helper()
	require.NotEmpty(p.t, p.words, "the line is too short")
	w := p.words[0]
	p.words = p.words[1:]
	return w
}

func (p *parser) bytes() []byte { return []byte(strings.TrimPrefix(p.next(), "\x00string")) }

func (p *parser) number(s string) int64 {
	p.t.Helper()
	n, err := strconv.ParseInt(s, 10, 64)
	require.NoError(p.t, err)
	return n
}

// options splits each remaining word of the request at "=", and calls fn with the name and the value.
func (p *parser) options(fn func(name, value string)) {
	for p.peek() != "" && p.peek() != ";" && p.peek() != "}" {
		name, value, _ := strings.Cut(p.next(), "=")
		fn(name, value)
	}
}

func (p *parser) op() evaluate.Op {
	p.t.Helper()
	switch kind := p.next(); kind {
	case "put":
		return p.put()
	case "del":
		d := &evaluate.DeleteRange{Key: p.bytes()}
		p.options(func(name, _ string) {
			if name == "prev" {
				d.PrevKV = true
			} else {
				d.End = []byte(strings.TrimPrefix(name, "\x00string"))
			}
		})
		return d
	case "range":
		return p.rangeOp()
	case "txn":
		t := &evaluate.Txn{}
		p.list(func() { t.Compare = append(t.Compare, p.compare()) })
		p.list(func() { t.Success = append(t.Success, p.op()) })
		p.list(func() { t.Failure = append(t.Failure, p.op()) })
		return t
	case "compact":
		return &evaluate.Compact{Revision: p.number(p.next())}
	case "grant":
		return &evaluate.LeaseGrant{ID: p.number(p.next()), TTL: p.number(p.next())}
	case "revoke":
		return &evaluate.LeaseRevoke{ID: p.number(p.next())}
	case "checkpoint":
		return &evaluate.LeaseCheckpoint{Remaining: []lease.Remaining{{ID: p.number(p.next()), Seconds: p.number(p.next())}}}
	case "panic":
		key := []byte("panic")
		if p.peek() != "" {
			key = p.bytes()
		}
		return &evaluate.Txn{Success: []evaluate.Op{&evaluate.Put{Key: key}, (*evaluate.DeleteRange)(nil)}}
	default:
		p.t.Fatalf("unknown request %q", kind)
		return nil
	}
}

// list parses a list such as { a; b }, and calls parseElem for each element.
func (p *parser) list(parseElem func()) {
	p.t.Helper()
	require.Equal(p.t, "{", p.next())
	for p.peek() != "}" {
		parseElem()
		if p.peek() == ";" {
			p.next()
		}
	}
	p.next()
}

func (p *parser) put() *evaluate.Put {
	put := &evaluate.Put{Key: p.bytes()}
	if p.peek() != "ignore-value" {
		put.Value = p.bytes()
	}
	p.options(func(name, value string) {
		switch name {
		case "lease":
			put.Lease = p.number(value)
		case "prev":
			put.PrevKV = true
		case "ignore-value":
			put.IgnoreValue = true
		case "ignore-lease":
			put.IgnoreLease = true
		default:
			p.t.Fatalf("unknown option %q", name)
		}
	})
	return put
}

func (p *parser) rangeOp() *evaluate.Range {
	r := &evaluate.Range{Key: p.bytes()}
	numbers := map[string]*int64{
		"limit": &r.Limit, "min-mod": &r.MinMod, "max-mod": &r.MaxMod, "min-create": &r.MinCreate, "max-create": &r.MaxCreate,
	}
	p.options(func(name, value string) {
		switch {
		case numbers[name] != nil:
			*numbers[name] = p.number(value)
		case name[0] == '@':
			r.Revision = p.number(name[1:])
		case name == "keys-only":
			r.KeysOnly = true
		case name == "count-only":
			r.CountOnly = true
		case name == "sort":
			by, order, _ := strings.Cut(value, "/")
			r.SortTarget = evaluate.SortTarget(slices.Index([]string{"key", "version", "create", "mod", "value"}, by))
			r.SortOrder = evaluate.SortOrder(slices.Index([]string{"none", "ascend", "descend"}, order))
		default:
			r.End = []byte(strings.TrimPrefix(name, "\x00string"))
		}
	})
	return r
}

func (p *parser) compare() evaluate.Compare {
	p.t.Helper()
	c := evaluate.Compare{
		Target: evaluate.CompareTarget(slices.Index([]string{"version", "create", "mod", "value", "lease"}, p.next())),
		Key:    p.bytes(),
	}
	relations := []string{"=", ">", "<", "!="}
	if !slices.Contains(relations, p.peek()) {
		c.End = p.bytes()
	}
	c.Result = evaluate.CompareResult(slices.Index(relations, p.next()))
	if c.Target == evaluate.CompareValue {
		c.Value = p.bytes()
	} else {
		c.Number = p.number(p.next())
	}
	return c
}

// A read fails when its context ends.
func TestReadsEndWithTheirContext(t *testing.T) {
	s := newScript(t)
	s.eval.Begin(nil)
	for i := range 3000 {
		_, err := s.eval.Do(t.Context(), &evaluate.Put{Key: fmt.Appendf(nil, "k%04d", i)})
		require.NoError(t, err)
	}
	encoded, _ := s.eval.Seal(0)
	s.inFlight = append(s.inFlight, encoded)
	s.apply(1)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	all := &evaluate.Range{Key: []byte{0}, End: []byte{0}}
	count := &evaluate.Range{Key: []byte{0}, End: []byte{0}, CountOnly: true}
	for _, r := range []*evaluate.Range{all, count} {
		_, err := evaluate.Read(ctx, s.store, s.store.Revision(), r)
		require.ErrorIs(t, err, context.Canceled)
		_, err = evaluate.Stream(ctx, s.store, s.store.Revision(), r, &evaluate.Walk{Take: func(*mvccpb.KeyValue) error { return nil }})
		require.ErrorIs(t, err, context.Canceled)
		s.eval.Begin(nil)
		_, err = s.eval.Do(ctx, &evaluate.Txn{Success: []evaluate.Op{&evaluate.Put{Key: []byte("new")}, r}})
		require.ErrorIs(t, err, context.Canceled)
		_, ok := s.eval.Seal(0)
		require.False(t, ok, "a canceled request must have no effect")
	}
	broken := errors.New("the client is gone")
	_, err := evaluate.Stream(t.Context(), s.store, s.store.Revision(), all, &evaluate.Walk{Take: func(*mvccpb.KeyValue) error { return broken }})
	require.ErrorIs(t, err, broken)
}
