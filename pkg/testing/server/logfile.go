package server

import "bytes"

// readyLine is the line that etcd logs once its client port answers. Pebbledash logs the same
// words.
const readyLine = "ready to serve client requests"

// logWatcher splits a process's output into lines, and watches for readyLine.
type logWatcher struct {
	ready  chan struct{} // closed when readyLine has been seen
	onLine func([]byte)  // called with every line; may be nil

	// Only Write uses the fields below.
	seen bool
	rest []byte // the incomplete last line
}

// Write implements io.Writer. It is called by the one goroutine that copies
// the process's output.
func (l *logWatcher) Write(p []byte) (int, error) {
	l.rest = append(l.rest, p...)
	for {
		i := bytes.IndexByte(l.rest, '\n')
		if i < 0 {
			return len(p), nil
		}
		l.handleLine(l.rest[:i])
		l.rest = l.rest[i+1:]
	}
}

func (l *logWatcher) handleLine(line []byte) {
	if !l.seen && bytes.Contains(line, []byte(readyLine)) {
		l.seen = true
		close(l.ready)
	}
	if l.onLine != nil {
		l.onLine(line)
	}
}
