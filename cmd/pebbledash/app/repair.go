package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"syscall"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/pebbledash/pebbledash/gateway/health"
	"github.com/pebbledash/pebbledash/gateway/pages"
	"github.com/pebbledash/pebbledash/pkg/entrance"
	"github.com/pebbledash/pebbledash/storage/member"
)

// ExitRestart (EX_TEMPFAIL) is returned by [Main] if the member must start again to go on with a repair. A failed
// database cannot be closed, so that takes a new process. See [Restart].
const ExitRestart = 75

var errRestart = errors.New("the member must start again to go on with its repair")

// Restart replaces the process with a new one that has the same ID, arguments and environment. It returns only on an
// error.
func Restart() error {
	program, err := os.Executable()
	if err == nil {
		err = syscall.Exec(program, os.Args, os.Environ())
	}
	return fmt.Errorf("%w, but cannot restart itself: %w", errRestart, err)
}

// needsRestart reports whether err is damage that the next start will check and repair. A process must not repeat
// --force-new-cluster, because the cluster may have grown since.
func needsRestart(env *Env, err error) bool {
	return errors.As(err, new(*member.DamageError)) && env.Config.AutoRepair && !env.Config.ForceNewCluster &&
		member.HasVerdict(env.Config.DataDir)
}

// repair runs [member.Repair], and answers probes meanwhile. It returns errRestart on success.
func repair(ctx context.Context, env *Env, cfg member.Config, damage *member.DamageError) error {
	var status atomic.Pointer[member.RepairStatus]
	status.Store(&member.RepairStatus{Step: member.RepairChecking, Summary: "the member cannot use its data"})
	reg := newRegistry()
	member.RegisterRepairStep(reg, func() member.RepairStatus { return *status.Load() })
	mux := pages.NewEmptyMux()
	mux.Handle("/metrics", promhttp.HandlerFor(reg, promhttp.HandlerOpts{}))
	probes := health.New(repairingMember{}, reg, slog.New(slog.DiscardHandler))
	probes.Install(mux, health.Check{Name: "repair", Run: func(context.Context) error { return errors.New(status.Load().Summary) }})
	probes.InstallHealthz(mux)
	server := pages.NewServer(mux)
	entrance.LimitHTTP(server)
	// Refuse HTTP/2, so that gRPC's clients see a member that is down, and use another.
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	defer server.Close()
	for _, l := range slices.Concat(env.MetricsListeners, env.ClientListeners, env.GroupListeners) {
		go func() { _ = server.Serve(l) }() // The repair does not depend on it.
	}
	if err := closeAll(env.OperatorListeners); err != nil {
		return err
	}
	if err := member.Repair(ctx, cfg, damage, func(s member.RepairStatus) { status.Store(&s) }); err != nil {
		return err
	}
	return errRestart
}

// repairingMember is the [health.Member] of a member that is alive, and not ready.
type repairingMember struct{}

func (repairingMember) Alive() error { return nil }

func (repairingMember) Read(context.Context, bool) error {
	return errors.New("the member is being repaired")
}

func (repairingMember) Alarms() []string { return nil }
func (repairingMember) HasLeader() bool  { return false }
func (repairingMember) IsLearner() bool  { return false }
