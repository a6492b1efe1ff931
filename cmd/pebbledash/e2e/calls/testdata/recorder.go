// Package recorder records the functions that a program enters. The test builds it into a copy of
// the program, in which each function begins with a call of Enter.
package recorder

import (
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
)

// to is the file that calls are written to. It is nil until the program receives SIGUSR2.
var to atomic.Pointer[os.File]

func init() {
	begin := make(chan os.Signal, 1)
	signal.Notify(begin, syscall.SIGUSR2)
	go func() {
		<-begin
		file, err := os.OpenFile(os.Getenv("CALLS"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			panic(err)
		}
		to.Store(file)
	}()
}

// Enter writes one line that holds the calling goroutine's ID and its stack, innermost frame first.
//
//go:noinline
func Enter() {
	file := to.Load()
	if file == nil {
		return
	}
	var line strings.Builder
	var header [64]byte
	line.WriteString(strings.Fields(string(header[:runtime.Stack(header[:], false)]))[1])
	var pcs [128]uintptr
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs[:])])
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		line.WriteString(" " + f.Function)
	}
	fmt.Fprintln(file, line.String())
}
