package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/internal/startup"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// ErrRestart asks for a new process, because a failed database cannot be closed, or because the listeners are used up.
var ErrRestart = errors.New("the member must start again to go on with its repair or conversion")

// Config configures [Run].
type Config struct {
	Dir    datadir.Config
	Intent startup.Intent
	// Version is the program's version. A new data directory records it.
	Version string
	Client  peerapi.Client
	// Listeners accept the calls of other members while this one waits. Run then closes them.
	Listeners []net.Listener
	// Exchange and Convert carry out the steps of these names. They may be nil.
	Exchange, Convert func(context.Context) error
	// OnRepair receives the progress of a repair. After its first call, Run does not open the directory any more, but returns
	// ErrRestart. If OnRepair is nil, Run repairs nothing, and asks for no new place.
	OnRepair func(peerapi.RepairStatus)
	// Fatal is called if a write to the raft log fails.
	Fatal func(error)

	ElectionTimeout, RequestTimeout time.Duration
	Clock                           clock.Clock
	Logger                          *slog.Logger
}

// Opened is a directory on which a member can run. The caller must close Log, if there is one, and Dir.
type Opened struct {
	Dir   *datadir.Dir
	Facts datadir.Facts
	// Log is open for reading. It is nil if the raft log has the old format.
	Log *raftlog.Files
	// IsForced is set if the member must remove all others. If Facts.Request is present, the caller must drop it afterwards.
	IsForced bool
}

// Run takes steps until a member can open the directory. It waits until ctx ends if that depends on other members. If a
// person is needed, it returns an error with the remedy.
func Run(ctx context.Context, cfg Config) (Opened, error) {
	if cfg.OnRepair == nil {
		cfg.Intent.AutoRepair = false
		cfg.Intent.JoinURLs = nil
	}
	b := &bootstrap{cfg: cfg, s: startup.Situation{Intent: cfg.Intent}}
	defer b.responder.close()
	step, err := b.run(ctx)
	if err != nil {
		if b.s.Dir.Request.IsPresent && b.dir != nil && ctx.Err() == nil && !errors.Is(err, ErrRestart) {
			err = errors.Join(err, b.dir.DropRequest())
		}
		return Opened{}, errors.Join(err, b.unlock())
	}
	return Opened{Dir: b.dir, Facts: b.s.Dir, Log: b.s.Exam.Log, IsForced: step.IsForced}, nil
}

// bootstrap holds the state of one call of Run.
type bootstrap struct {
	cfg Config
	s   startup.Situation
	// dir is nil unless the directory is locked.
	dir       *datadir.Dir
	responder responder
	// isRepairing is set once Config.OnRepair has been called.
	isRepairing bool
	// hasMended keeps a raft log from being mended twice.
	hasMended bool
	// fingerprint describes the files on which the conclusions of a repair rest, or is empty.
	fingerprint string
	// examined and reminded are the times of the last Examine, and of the last line in the log about a Wait.
	examined, reminded time.Time
	// firstWait is the time of the first Wait, or zero.
	firstWait time.Time
}

func (b *bootstrap) run(ctx context.Context) (step startup.Step, err error) {
	for err == nil && step.Action != startup.Open {
		if err := ctx.Err(); err != nil {
			return step, err
		}
		if err := b.noticeExchange(ctx); err != nil {
			return step, err
		}
		b.s.Dir = datadir.SurveyWithHome(b.cfg.Dir)
		b.s.Now = b.cfg.Clock.Now()
		b.s.Summoners = b.responder.summoners()
		step = startup.Next(b.s)
		b.cfg.Logger.Debug("taking a step of the start", "step", step.Action)
		err = b.take(ctx, step)
	}
	return step, err
}

func (b *bootstrap) take(ctx context.Context, step startup.Step) (err error) {
	switch step.Action {
	case startup.Refuse:
		return b.refuse(ctx, step)
	case startup.Restart:
		return ErrRestart
	case startup.Wait:
		b.wait(ctx, step)
	case startup.Open:
		if b.isRepairing {
			return ErrRestart
		}
		return b.dir.Use(b.s.Routes)
	case startup.Exchange:
		exchange := b.cfg.Exchange
		b.cfg.Exchange = nil // A second attempt would change nothing.
		return b.convert(ctx, exchange)
	case startup.Convert:
		return cmp.Or(b.convert(ctx, b.cfg.Convert), ErrRestart)
	case startup.Nest:
		b.s.HoldsLayout = true
		return datadir.Nest(b.cfg.Dir)
	case startup.Lock:
		b.dir, err = datadir.Lock(b.cfg.Dir)
		b.s.IsLocked = true
		b.s.HoldsLayout = true
	case startup.FinishLogMove:
		b.cfg.Logger.Info("the raft log was copied to --wal-dir; using the copy, and deleting the original", "wal_dir", b.s.Dir.Log.Dir)
		return b.dir.FinishLogMove()
	case startup.Examine:
		return b.examine(ctx, step.Verdict)
	case startup.Ask:
		b.ask(ctx, step)
	case startup.Initialize:
		defer b.forget()
		return b.dir.Begin(step.Identity, step.Cluster, b.cfg.Version)
	case startup.DropRequest:
		b.cfg.Logger.Warn("ignoring the request of pebbledash members recover", "error", step.Reason)
		return b.dir.DropRequest()
	case startup.RecordRepair:
		step.Verdict.Files = b.s.Dir.Stamp()
		return b.dir.WriteRecord(b.s.Dir.Record.WithVerdict(step.Verdict))
	case startup.CancelRepair:
		return b.cancelRepair(step.Verdict)
	case startup.Clear:
		return b.clear(step.Verdict)
	case startup.Mend:
		return b.mend(ctx, step.Verdict)
	case startup.Resume:
		return b.resume(step)
	case startup.Replace:
		return b.replace(ctx, step)
	}
	return err
}

func (b *bootstrap) convert(ctx context.Context, step func(context.Context) error) error {
	switch {
	case b.isRepairing:
		return ErrRestart
	case step == nil:
		return fmt.Errorf("%s holds files of etcd or of a conversion, which this start cannot use", b.s.Dir.Path)
	}
	return step(ctx)
}

// forget drops the conclusions about files that have changed.
func (b *bootstrap) forget() {
	if b.s.Exam != nil && b.s.Exam.Log != nil {
		_ = b.s.Exam.Log.Close() // Nothing was written.
	}
	b.s.Exam = nil
	b.fingerprint = ""
}

func (b *bootstrap) unlock() (err error) {
	b.forget()
	if b.dir != nil {
		err = b.dir.Close()
	}
	b.dir = nil
	b.s.IsLocked = false
	return err
}

// noticeExchange returns ErrRestart if somebody else has changed the files during a repair. It first waits until they are at
// rest, because a copy may be under way.
func (b *bootstrap) noticeExchange(ctx context.Context) error {
	if !b.isRepairing {
		return nil
	}
	now := datadir.Fingerprint(b.cfg.Dir)
	if b.fingerprint = cmp.Or(b.fingerprint, now); b.fingerprint == now && b.dir.CheckInPlace() == nil {
		return nil
	}
	b.cfg.Logger.Info("the data directory has changed; starting again once it is at rest")
	for before := ""; before != now && ctx.Err() == nil; before, now = now, datadir.Fingerprint(b.cfg.Dir) {
		_ = clock.Sleep(ctx, b.cfg.Clock, 2*b.cfg.ElectionTimeout)
	}
	return ErrRestart
}

// foundTimeout is how long a new member waits for its peers to report an existing cluster. Members that start together
// cannot answer each other yet, so a long timeout would delay the start of a new cluster.
const foundTimeout = time.Second

// unlessKnown makes a member that has run before wait for all answers. The first one might lack its home or its permit.
func (b *bootstrap) unlessKnown(isEnough func(peerapi.Answer) bool) func(peerapi.Answer) bool {
	return func(a peerapi.Answer) bool {
		return isEnough(a) && !slices.ContainsFunc(identity.At(a.Members, b.s.URLs), identity.Info.HasRun)
	}
}

func (b *bootstrap) ask(ctx context.Context, step startup.Step) {
	s := &b.s
	client := b.cfg.Client
	switch {
	case step.Verdict != nil:
		b.beginWaiting(step.Verdict)
		fallthrough
	case s.Dir.Request.IsPresent:
		s.Peers = client.Ask(ctx, step.URLs, false, nil)
	case len(s.JoinURLs) > 0 && !s.Dir.HasIdentity():
		s.Peers = client.Ask(ctx, step.URLs, true, nil) // Any of the URLs might lead to another cluster.
	case s.Join && !s.Dir.HasIdentity():
		s.Peers = client.Ask(ctx, step.URLs, true, b.unlessKnown(peerapi.Lists(s.URLs)))
	default:
		ctx, cancel := client.Dial.WithTimeout(ctx, foundTimeout, step.URLs...)
		defer cancel()
		s.Peers = client.Ask(ctx, step.URLs, false, b.unlessKnown(peerapi.Lists(nil)))
	}
	s.Refusal = nil
	if s.Join {
		ctx, cancel := context.WithTimeout(ctx, b.cfg.RequestTimeout)
		defer cancel()
		var listed []identity.Info
		for _, a := range s.Peers {
			listed = append(listed, a.Members...)
		}
		s.Claim = b.cfg.Intent.Respell(ctx, listed, identity.ResolveTCP)
	}
}
