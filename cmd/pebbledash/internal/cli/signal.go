package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// duplicateSignalWindow is the time within which several signals count as one. Programs such as timeout(1) and make(1)
// can deliver a signal twice: directly, and through the process group.
const duplicateSignalWindow = 250 * time.Millisecond

// StopOn returns a context that is canceled when one of the signals arrives. A second signal, at least
// duplicateSignalWindow later, exits the process.
//
// SIGHUP also cancels the context, unless the process ignores it, as under nohup(1). A repeated SIGHUP does not exit
// the process, because a closing terminal can send several.
func StopOn(ctx context.Context, signals ...os.Signal) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	c := make(chan os.Signal, 2)
	signal.Notify(c, signals...)
	go handleSignals(c, cancel, func() { os.Exit(exitFailed) })
	if !signal.Ignored(syscall.SIGHUP) {
		hangup := make(chan os.Signal, 1)
		signal.Notify(hangup, syscall.SIGHUP)
		go func() {
			<-hangup
			cancel()
		}()
	}
	return ctx
}

func handleSignals(c <-chan os.Signal, stop, exit func()) {
	<-c
	first := clock.Real{}.Now()
	stop()
	for range c {
		if time.Since(first) >= duplicateSignalWindow {
			exit()
		}
	}
}
