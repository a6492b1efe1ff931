package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app"
)

func main() {
	app.DiscardGRPCLogs()
	ctx := app.StopOn(context.Background(), os.Interrupt, syscall.SIGTERM)
	environ := os.Environ()
	if strings.HasPrefix(filepath.Base(os.Args[0]), "kubectl-") {
		environ = append(environ, app.PluginEnv)
	}
	os.Exit(app.Main(ctx, os.Args[1:], environ, os.Stdout, os.Stderr))
}
