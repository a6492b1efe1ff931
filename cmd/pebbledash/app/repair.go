package app

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/telemetry"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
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

// ErrRestart is wrapped by an error of [Run] if a new process must go on with a repair or a conversion. See [Restart].
var ErrRestart = cli.ErrRestart

// openMember opens the member. During a repair or a conversion it answers probes, and returns ErrRestart on success.
func openMember(ctx context.Context, env *Env, cfg member.Config) (*member.Member, error) {
	plain := cfg
	c := env.Config
	cfg.DataDir = c.DataDir
	cfg.Exchange = func(context.Context) error { return folderOf(c).Recover() }
	cfg.Convert = func(ctx context.Context) error {
		plain.Dir = member.FilesDir(c.DataDir)
		return runConversion(ctx, env, plain)
	}
	cfg.AcceptsRoutes = func(routes *route.Table) bool { return hasLiteralRoutes(c, routes) || hasRoutesOfLastFlag(c, routes) }
	if !c.HasPrefixFlag() {
		cfg.RoutesWith = func(prefix string) string {
			if routes, err := route.Parse(c.ResourceGroups, prefix); err == nil && prefix != "" {
				return routes.String()
			}
			return ""
		}
	}
	opening, done := context.WithCancel(ctx)
	defer done()
	var status atomic.Pointer[member.RepairStatus]
	cfg.OnRepair = func(s member.RepairStatus) {
		if status.Swap(&s) != nil {
			return
		}
		reg := telemetry.NewRegistry()
		member.RegisterRepairStep(reg, func() member.RepairStatus { return *status.Load() })
		context.AfterFunc(opening, serveProbes(env, reg, "repair", func() member.RepairStatus { return *status.Load() }))
	}
	return member.Open(ctx, cfg)
}
