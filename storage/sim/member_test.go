package sim_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// callTimeout limits every call to a member. A call that takes longer counts as hung.
const callTimeout = 20 * time.Second

// graceTimeout limits the wait for a failed member's Close. That call is allowed to hang, because a real process would
// exit after the failure.
const graceTimeout = 200 * time.Millisecond

// memberTarget is a sim.Target that runs a member on an in-memory disk.
type memberTarget struct {
	*member.Member
	disk disk
	// routes are the member's initial routes. If nil, core is the only group.
	routes *route.Table
	// maxListed is the member's Config.MaxListedKeys. It is small, so that many deletes become bulk deletes.
	maxListed int
	sink      *sink
	// failure is the channel for the member's fatal error.
	failure chan error
	// fatalErr holds the member's fatal error, once it has been received.
	fatalErr error
}

// newMember opens a member on a disk. inj, if not nil, injects faults. The caller must close the member.
func newMember(d disk, inj engine.Injector, routes *route.Table) (*memberTarget, error) {
	t := &memberTarget{disk: d, routes: routes, maxListed: 2}
	return t, t.open(inj)
}

func (t *memberTarget) open(inj engine.Injector) error {
	failure := make(chan error, 1)
	t.sink = newSink()
	t.failure = failure
	t.fatalErr = nil
	fs := t.disk.fs()
	if inj != nil {
		fs = engine.WrapFaulty(fs, inj)
	}
	type opened struct {
		member *member.Member
		err    error
	}
	done := make(chan opened, 1)
	ctx, cancel := callContext()
	defer cancel()
	go func() {
		m, err := member.Open(ctx, member.Config{
			Name: "sim", PeerURLs: []string{"http://127.0.0.1:2380"}, InitialCluster: "sim=http://127.0.0.1:2380",
			Dir: "data", FS: fs, Logger: slog.New(slog.DiscardHandler), Events: t.sink, Routes: t.routes,
			CacheBytes: 1 << 20, MemTableBytes: 64 << 10, MaxListedKeys: t.maxListed,
			Formats: group.NewestFormats,
			Fatal:   func(err error) { failure <- err },
		})
		done <- opened{m, err}
	}()
	select {
	case o := <-done:
		if o.err != nil {
			return o.err
		}
		t.Member = o.member
	case t.fatalErr = <-failure:
		return t.fatalErr
	case <-ctx.Done():
		return errors.New("timed out opening the member")
	}
	select {
	case <-t.Ready():
		return nil
	case t.fatalErr = <-failure:
		return errors.Join(t.fatalErr, t.Close())
	case <-ctx.Done():
		return errors.Join(errors.New("timed out waiting for the member to be ready"), t.Close())
	}
}

// failed returns the member's fatal error, or nil.
func (t *memberTarget) failed() error {
	select {
	case t.fatalErr = <-t.failure:
	default:
	}
	return t.fatalErr
}

// awaitFailure waits for the member's fatal error. The wait is needed because pending calls fail before the error is
// reported.
func (t *memberTarget) awaitFailure() {
	ctx, cancel := callContext()
	defer cancel()
	if t.failed() == nil {
		select {
		case t.fatalErr = <-t.failure:
		case <-ctx.Done():
		}
	}
}

// Close closes the member. It gives up on a failed member after graceTimeout.
func (t *memberTarget) Close() error {
	done := make(chan error, 1)
	go func() { done <- t.Member.Close() }()
	ctx, cancel := callContext()
	defer cancel()
	if t.failed() == nil {
		select {
		case err := <-done:
			return err
		case t.fatalErr = <-t.failure:
		case <-ctx.Done():
			return errors.New("timed out closing the member")
		}
	}
	ctx, cancel = context.WithTimeout(ctx, graceTimeout)
	defer cancel()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return t.fatalErr
	}
}

// callContext returns a context with a timeout so long that only a hanging call reaches it.
func callContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), callTimeout)
}

func (t *memberTarget) Do(op evaluate.Op) (evaluate.Result, error) {
	ctx, cancel := callContext()
	defer cancel()
	if !sim.Writes(op) {
		return t.Read(ctx, op, false, evaluate.TableVersion{})
	}
	return t.Member.Do(ctx, op, evaluate.TableVersion{})
}

func (t *memberTarget) RangeStream(r *evaluate.Range) (evaluate.Result, error) {
	ctx, cancel := callContext()
	defer cancel()
	return sim.Collect(r, func(w *evaluate.Walk) (evaluate.Result, error) {
		return t.Member.RangeStream(ctx, r, false, evaluate.TableVersion{}, w)
	})
}

func (t *memberTarget) Changes(key, end []byte, from, to int64) ([]*mvccpb.Event, error) {
	ctx, cancel := callContext()
	defer cancel()
	var events []*mvccpb.Event
	err := t.Member.Changes(ctx, key, end, from, to, func(e *mvccpb.Event) error {
		events = append(events, e)
		return nil
	})
	return events, err
}

func (t *memberTarget) Previous(key []byte, revision int64) (*mvccpb.KeyValue, error) {
	return nilIfCompacted(t.Member.Previous(key, revision))
}

func (t *memberTarget) HashKV(revision int64) (uint32, error) {
	ctx, cancel := callContext()
	defer cancel()
	res, err := t.Member.HashKV(ctx, revision)
	return res.Hash, err
}

func (t *memberTarget) Leases() ([]int64, error) {
	ctx, cancel := callContext()
	defer cancel()
	return t.Member.Leases(ctx)
}

func (t *memberTarget) Lease(id int64) (ttl int64, keys [][]byte, err error) {
	ctx, cancel := callContext()
	defer cancel()
	info, err := t.LeaseTimeToLive(ctx, id, true)
	return info.GrantedTTL, info.Keys, err
}

func (t *memberTarget) Restart() error {
	if err := t.Close(); err != nil {
		return err
	}
	return t.open(nil)
}

func (t *memberTarget) Crash(rng *rand.Rand) error {
	left := t.disk.afterCrash(rng)
	if err := t.Close(); err != nil {
		return err
	}
	t.disk = left
	return t.open(nil)
}

// sink keeps the events that a member publishes.
type sink struct {
	// more is a channel that is signalled when there are new events.
	more chan struct{}

	mu sync.Mutex // guards the fields below
	// events holds all published events, and revision is the last published revision.
	events   []*mvccpb.Event
	revision int64
	// bulk maps a revision to the spans of its bulk deletes. The member publishes no events for these deletes.
	bulk map[int64][]mvcc.Span
	// err collects the violations of the publishing order.
	err error
}

func newSink() *sink { return &sink{more: make(chan struct{}, 1), bulk: map[int64][]mvcc.Span{}} }

// Publish implements member.EventSink.
func (s *sink) Publish(events []*mvccpb.Event, revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.revision
	for _, e := range events {
		// All events of one revision must arrive in one call.
		if rev := e.Kv.ModRevision; rev <= s.revision || rev < last || rev > revision {
			s.err = errors.Join(s.err, fmt.Errorf("revision %d was published after %d, in a call up to %d", rev, last, revision))
		}
		last = e.Kv.ModRevision
	}
	s.events = append(s.events, events...)
	s.revision = revision
	select {
	case s.more <- struct{}{}:
	default:
	}
}

// PublishBulk implements revline.Sink.
func (s *sink) PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64) {
	s.mu.Lock()
	s.bulk[revision] = spans
	s.mu.Unlock()
	s.Publish(events, revision)
}

// Restored implements revline.Sink. It notes that the events up to the given revision were skipped. This is an error if
// any event has already been published.
func (s *sink) Restored(revision int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.events) > 0 {
		s.err = errors.Join(s.err, fmt.Errorf("events up to %d were not published, after those up to %d", revision, s.revision))
	}
	s.revision = revision
}

// check compares the published events with the history. It skips the revisions before the first published event,
// because the member may have started in the middle of the history.
func (s *sink) check(history []*mvccpb.Event) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil || len(s.events) == 0 {
		return s.err
	}
	first := s.events[0].Kv.ModRevision
	published := map[string]bool{}
	name := func(e *mvccpb.Event) string { return fmt.Sprint(e.Kv.ModRevision, string(e.Kv.Key)) }
	for _, e := range s.events {
		published[name(e)] = true
	}
	want := slices.DeleteFunc(slices.Clone(history), func(e *mvccpb.Event) bool {
		return e.Kv.ModRevision < first || (e.Type == mvccpb.Event_DELETE && !published[name(e)] &&
			slices.ContainsFunc(s.bulk[e.Kv.ModRevision], func(span mvcc.Span) bool { return span.Contains(e.Kv.Key) }))
	})
	if got, want := sim.FormatEvents(s.events, false), sim.FormatEvents(want, false); got != want {
		return fmt.Errorf("the member published\n%s\nnot\n%s", got, want)
	}
	return nil
}
