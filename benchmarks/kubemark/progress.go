//go:build linux

package main

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/term"
)

const barWidth = 24

// bar returns a progress bar.
func bar(done, total int) string {
	share := min(max(float64(done)/float64(max(total, 1)), 0), 1)
	filledWidth := int(share * barWidth)
	return fmt.Sprintf("[%s%s] %3.0f %%", strings.Repeat("#", filledWidth), strings.Repeat(".", barWidth-filledWidth), share*100)
}

// progress prints a status line to stderr. On a terminal, it updates the line in place.
type progress struct {
	mu       sync.Mutex
	terminal bool
	last     time.Time
	began    time.Time
}

func newProgress() *progress {
	return &progress{terminal: term.IsTerminal(int(os.Stderr.Fd())), began: time.Now()}
}

// minLineInterval is the minimum time between two lines if stderr is not a terminal.
const minLineInterval = 10 * time.Second

// show replaces the status line. An empty text erases it.
func (p *progress) show(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	elapsed := time.Since(p.began).Round(time.Second)
	switch {
	case text == "":
		if p.terminal {
			fmt.Fprint(os.Stderr, "\r\x1b[K")
		}
	case p.terminal:
		fmt.Fprintf(os.Stderr, "\r\x1b[K%6v  %s", elapsed, text)
	case time.Since(p.last) >= minLineInterval:
		p.last = time.Now()
		fmt.Fprintf(os.Stderr, "%6v  %s\n", elapsed, text)
	}
}

// done ends the status line.
func (p *progress) done() {
	if p.terminal {
		fmt.Fprintln(os.Stderr)
	}
}
