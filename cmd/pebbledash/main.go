package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app"
)

// Restart from the first thread. Only that one has all settings of the parent, such as the signal for its death.
func init() { runtime.LockOSThread() }

func main() {
	app.DiscardGRPCLogs()
	ctx := app.StopOn(context.Background(), os.Interrupt, syscall.SIGTERM)
	environ := os.Environ()
	if strings.HasPrefix(filepath.Base(os.Args[0]), "kubectl-") {
		environ = append(environ, app.PluginEnv)
	}
	code := app.Main(ctx, os.Args[1:], environ, os.Stdout, os.Stderr)
	if code == app.ExitRestart {
		fmt.Fprintln(os.Stderr, "error:", app.Restart())
	}
	os.Exit(code)
}
