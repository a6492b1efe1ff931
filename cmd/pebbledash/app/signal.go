package app

import (
	"context"
	"os"
	"os/signal"
)

// StopOn returns a context that is canceled when one of the signals arrives. A second signal exits the process
// immediately.
func StopOn(ctx context.Context, signals ...os.Signal) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	c := make(chan os.Signal, 2)
	signal.Notify(c, signals...)
	go func() {
		<-c
		cancel()
		<-c
		os.Exit(exitFailed)
	}()
	return ctx
}
