package app

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/telemetry"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Restart replaces the process with a new one that has the same ID, arguments and environment. It returns only on an
// error.
func Restart() error {
	program, err := os.Executable()
	if err == nil {
		err = syscall.Exec(program, os.Args, os.Environ())
	}
	return fmt.Errorf("%w, but cannot restart itself: %w", cli.ErrRestart, err)
}

// needsRestart reports whether err is damage that the next start will check and repair. A process must not repeat
// --force-new-cluster, because the cluster may have grown since.
func needsRestart(env *Env, err error) bool {
	return errors.As(err, new(*member.DamageError)) && env.Config.AutoRepair && !env.Config.ForceNewCluster &&
		member.HasVerdict(member.FilesDir(env.Config.DataDir))
}

// repair runs [member.Repair], and answers probes meanwhile. It returns cli.ErrRestart on success.
func repair(ctx context.Context, env *Env, cfg member.Config, damage *member.DamageError) error {
	var status atomic.Pointer[member.RepairStatus]
	status.Store(&member.RepairStatus{Step: member.RepairChecking, Summary: "the member cannot use its data"})
	reg := telemetry.NewRegistry()
	member.RegisterRepairStep(reg, func() member.RepairStatus { return *status.Load() })
	stop, err := serveProbes(env, reg, "repair", func() string { return status.Load().Summary })
	if err != nil {
		return err
	}
	defer stop()
	if err := member.Repair(ctx, cfg, damage, func(s member.RepairStatus) { status.Store(&s) }); err != nil {
		return err
	}
	return cli.ErrRestart
}
