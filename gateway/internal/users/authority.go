package users

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Store is the part of *member.Member that an Authority uses.
type Store interface {
	Records(table string) (version int64, rows map[string][]byte, err error)
	RecordChanges(table string, since int64) (version int64, writes []mvcc.RecordWrite, ok bool)
	AwaitRecords(ctx context.Context, table string) (version int64, err error)
	WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (now int64, err error)
	ReadIndex(ctx context.Context) (revision int64, err error)
	LeaseKeys(id int64) ([][]byte, error)
	Leader() uint64
}

// confirmTimeout limits the attempt to confirm this member's users and roles, for a request that must also work without
// a quorum. It is below the 5 seconds for which etcdctl waits.
const confirmTimeout = 2 * time.Second

var errBehind = status.Error(codes.Unavailable,
	"pebbledash: this member has not yet applied the latest change of users or roles; try again, or use another member")

// Config configures an Authority.
type Config struct {
	Store  Store
	Tokens auth.Tokens
	// ClientCertAuth enables identification by certificate. If a client sends no token, the common name of its
	// certificate is its user name.
	ClientCertAuth bool
	// IgnoresCertNames, if set, reports whether ClientCertAuth is suspended.
	IgnoresCertNames func() bool
	// BcryptCost is the cost of new password hashes. 0 or a cost out of range means bcrypt's default.
	BcryptCost int
	// RequestTimeout limits the write of the secret for tokens, which the first login after a restore makes.
	RequestTimeout time.Duration
	// Stopping is closed when the server begins to stop.
	Stopping <-chan struct{}

	Logger *slog.Logger
	Clock  clock.Clock
}

// An Authority caches the users and roles of a store, and checks requests against them.
type Authority struct {
	cfg    Config
	logins logins
	// loginLogThrottle throttles the log lines about failed logins.
	loginLogThrottle throttle.Throttle
	// readLogThrottle throttles the log lines about an unreadable auth table.
	readLogThrottle throttle.Throttle

	// changeSem serializes this member's calls of Change. Of concurrent ones, all but one would have to start over.
	changeSem chan struct{}

	// state caches the users and roles. It is nil if they must be read again. Hold stateMu to set this field.
	state atomic.Pointer[auth.State]
	// decoded is the last table that could be read and decoded, or nil. A newer one is built from it and the changes since.
	decoded atomic.Pointer[auth.State]
	// invalidations is the number of calls to Invalidate. Hold stateMu to change this field.
	invalidations atomic.Uint64
	// hasConfirmed is set once recent has reached the cluster.
	hasConfirmed atomic.Bool
	// unchanged is canceled and replaced by Invalidate. stateMu guards it.
	unchanged context.Context //nolint:containedctx // It stands for one version of the table.
	// endUnchanged cancels unchanged. stateMu guards it.
	endUnchanged context.CancelFunc
	// stateMu serializes Invalidate and maybeCache. Its holder must not read the store, and takes only the locks of contexts.
	stateMu sync.Mutex
	// mu is held while auth.Table is read from the store. It is taken before stateMu and the store's locks.
	mu sync.Mutex
}

// New returns an Authority that loads the users and roles on first use.
func New(cfg Config) *Authority {
	cfg.BcryptCost = bcryptCost(cfg.BcryptCost, cfg.Logger)
	a := &Authority{cfg: cfg, changeSem: make(chan struct{}, 1)}
	a.unchanged, a.endUnchanged = context.WithCancel(context.Background())
	return a
}

// Invalidate drops the cached users and roles. It must be called after each change of auth.Table.
func (a *Authority) Invalidate() {
	a.stateMu.Lock()
	defer a.stateMu.Unlock()
	a.invalidations.Add(1)
	a.state.Store(nil)
	a.endUnchanged()
	a.unchanged, a.endUnchanged = context.WithCancel(context.Background())
}

// UntilChange returns a context that ends at the next change of users or roles on this member.
func (a *Authority) UntilChange() context.Context {
	a.stateMu.Lock()
	defer a.stateMu.Unlock()
	return a.unchanged
}

// Current returns the users and roles that this member has applied.
func (a *Authority) Current() *auth.State {
	if st := a.state.Load(); st != nil {
		return st
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if st := a.state.Load(); st != nil {
		return st // Another caller has just read the table.
	}
	for {
		before := a.invalidations.Load()
		st, err := a.load()
		if err == nil && a.maybeCache(st, before) {
			return st
		}
		if err != nil && a.invalidations.Load() == before {
			return st // Do not cache the failure: the next read might succeed.
		}
		// The table may have changed while it was being read, so read it again.
	}
}

// maybeCache caches st and returns true, unless Invalidate was called since the caller began to read the table. The
// last argument is the value that a.invalidations had before that read.
func (a *Authority) maybeCache(st *auth.State, invalidations uint64) bool {
	a.stateMu.Lock()
	defer a.stateMu.Unlock()
	if a.invalidations.Load() != invalidations {
		return false
	}
	a.state.Store(st)
	return true
}

// latest is like Current, but includes every change that was acknowledged before the call.
func (a *Authority) latest(ctx context.Context) (*auth.State, error) {
	version, err := a.cfg.Store.AwaitRecords(ctx, auth.Table)
	if err != nil {
		return nil, err
	}
	return a.atLeast(version)
}

// recent is like latest, but needs no quorum: a member that cannot reach the others keeps its users and roles. It fails if
// the member knows that they are out of date, and cannot catch up.
func (a *Authority) recent(ctx context.Context) (*auth.State, error) {
	if a.cfg.Store.Leader() == 0 {
		return a.Current(), nil
	}
	bounded, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	version, err := a.cfg.Store.AwaitRecords(bounded, auth.Table)
	if err == nil {
		a.hasConfirmed.Store(true)
		st, _ := a.atLeast(version) // After a failure, st permits nothing.
		return st, nil
	}
	if st := a.Current(); st.Version() >= version {
		return st, ctx.Err() // A caller must not skip the attempt with a short deadline.
	}
	return nil, errBehind
}

// atLeast returns the given version of the table, or a later one. Its results are those of load.
//
// REQUIRES: this member has applied that version.
func (a *Authority) atLeast(version int64) (*auth.State, error) {
	if st := a.Current(); st.Version() >= version {
		return st, nil
	}
	return a.load() // Invalidate has not been called yet.
}

// load reads and decodes the table of users and roles. If either fails, load returns a state that permits nothing. It
// returns an error too if reading has failed.
func (a *Authority) load() (*auth.State, error) {
	if st := a.loadChanges(); st != nil {
		a.decoded.Store(st)
		return st, nil
	}
	version, rows, readErr := a.cfg.Store.Records(auth.Table)
	st, decodeErr := auth.Load(version, rows)
	if err := errors.Join(readErr, decodeErr); err != nil {
		if skipped, ok := a.readLogThrottle.Allow(a.cfg.Clock.Now()); ok {
			a.cfg.Logger.Error("cannot read users and roles; refusing requests",
				slog.Any("error", err), slog.Int("suppressed", skipped))
		}
		return auth.DenyAll(version), readErr
	}
	a.decoded.Store(st)
	return st, nil
}

// loadChanges decodes only the rows that have changed since a.decoded. It returns nil if the whole table must be read.
func (a *Authority) loadChanges() *auth.State {
	old := a.decoded.Load()
	if old == nil {
		return nil
	}
	version, rows, ok := a.cfg.Store.RecordChanges(auth.Table, old.Version())
	if !ok {
		return nil
	}
	writes := make([]auth.Write, len(rows))
	for i, row := range rows {
		writes[i] = auth.Write(row)
	}
	st, _ := old.After(version, writes) // load reports a malformed row, unless a later write has replaced it.
	return st
}

// Check identifies the caller, and checks its permission. It is [Authority.CheckRecent], except that it asks no other
// member as long as this one has never seen a user or a role.
func (a *Authority) Check(ctx context.Context, may Rule) (Caller, error) {
	if a.Current().Version() == 0 {
		return a.CheckLocal(ctx, may)
	}
	return a.CheckRecent(ctx, may)
}

// CheckRecent is like CheckLatest, but uses this member's users and roles if it cannot reach a quorum.
func (a *Authority) CheckRecent(ctx context.Context, may Rule) (Caller, error) {
	st, err := a.recent(ctx)
	if err != nil {
		return Caller{}, err
	}
	return a.checkWith(ctx, st, may)
}

// CheckSerializable permits the caller by this member's users and roles, which may be stale. It asks the cluster only to
// confirm a refusal, as CheckRecent does. Use it for a request that shows no stored data, or before [Caller.CheckAgain].
func (a *Authority) CheckSerializable(ctx context.Context, may Rule) (Caller, error) {
	if by, err := a.checkWith(ctx, a.Current(), may); err == nil {
		return by, nil
	}
	return a.CheckRecent(ctx, may)
}

// checkWith identifies and checks the caller with the given users and roles.
func (a *Authority) checkWith(ctx context.Context, st *auth.State, may Rule) (Caller, error) {
	by, err := a.identify(ctx, st)
	if err != nil {
		return by, err
	}
	return by, may(by)
}

// CheckLocal checks the caller against this member's users and roles, which may be stale. Use it only for frequent
// requests that are checked again later.
func (a *Authority) CheckLocal(ctx context.Context, may Rule) (Caller, error) {
	by, err := a.Identify(ctx)
	if err != nil {
		return by, err
	}
	return by, may(by)
}

// CheckLatest is like Check, but linearizable: it sees every update of users and roles that was acknowledged before
// the call.
func (a *Authority) CheckLatest(ctx context.Context, may Rule) (Caller, error) {
	by, err := a.IdentifyLatest(ctx)
	if err != nil {
		return by, err
	}
	return by, may(by)
}

// Write checks the caller's permission, and then calls fn to do the write.
//
// fn receives the version of the users and roles that the check used, and must pass it to the store. If that version is
// outdated, the store fails with evaluate.ErrRecordsChanged. When fn returns this error, Write starts over with the
// latest version.
func (a *Authority) Write(ctx context.Context, by Caller, may Rule, fn func(checked evaluate.TableVersion) error) error {
	return a.run(ctx, by, false, may, fn)
}

// Read checks the caller's permission, and then calls fn to do the read. It works like [Authority.Write].
//
// NB: Read calls fn again if fn returns evaluate.ErrRecordsChanged. So fn must not return that error once it has sent
// data to the client.
func (a *Authority) Read(ctx context.Context, by Caller, serializable bool, may Rule, fn func(checked evaluate.TableVersion) error) error {
	return a.run(ctx, by, serializable, may, fn)
}

// run implements Write and Read. If permission is denied, this member's copy of the users and roles may just be stale.
// So the check is repeated with the latest copy, unless trustRefusal is set.
func (a *Authority) run(ctx context.Context, by Caller, trustRefusal bool, may Rule, do func(checked evaluate.TableVersion) error) error {
	for ; ; trustRefusal = true {
		var err error
		if by.State.Enabled() {
			err = may(by)
		}
		if err == nil {
			if err = do(by.TableVersion()); !errors.Is(err, evaluate.ErrRecordsChanged) {
				return err
			}
		} else if trustRefusal {
			return err
		}
		if by, err = a.IdentifyLatest(ctx); err != nil {
			return err
		}
	}
}

// Change is the entry point for updates of users and roles. It fails unless the client is an administrator. fn returns
// the writes to make. It is called again if it might have seen outdated users and roles.
func (a *Authority) Change(ctx context.Context, fn func(*auth.State) ([]auth.Write, error)) error {
	// Only administrators wait for a turn, so that others cannot delay them.
	if _, err := a.CheckLocal(ctx, Admin); err != nil {
		if _, err := a.CheckLatest(ctx, Admin); err != nil {
			return err
		}
	}
	select {
	case a.changeSem <- struct{}{}:
		defer func() { <-a.changeSem }()
	case <-ctx.Done():
		return ctx.Err()
	}
	// The first attempt uses this member's copy, because the store refuses the writes if that is outdated.
	for check, isLatest := a.CheckLocal, false; ; check, isLatest = a.CheckLatest, true {
		by, err := check(ctx, Admin)
		var writes []auth.Write
		if err == nil {
			writes, err = fn(by.State)
		}
		if err == nil {
			writes, err = by.State.DateGrants(writes, func() (int64, error) { return a.cfg.Store.ReadIndex(ctx) })
		}
		if err == nil && len(writes) > 0 {
			if err = a.write(ctx, by.State, writes); !errors.Is(err, evaluate.ErrRecordsChanged) {
				return err
			}
		} else if isLatest {
			return err
		}
	}
}

// write updates the auth table. It fails if the table has changed since st was read.
func (a *Authority) write(ctx context.Context, st *auth.State, writes []auth.Write) error {
	rows := make([]mvcc.RecordWrite, len(writes))
	for i, w := range writes {
		rows[i] = mvcc.RecordWrite(w)
	}
	_, err := a.cfg.Store.WriteRecords(ctx, auth.Table, st.Version(), rows)
	return err
}
