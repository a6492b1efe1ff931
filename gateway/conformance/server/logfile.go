package server

import (
	"bytes"
	"os"
)

// readyLine is the line that etcd logs once its client port answers. Pebbledash logs the same
// words.
const readyLine = "ready to serve client requests"

// logFile writes a process's stdout and stderr to a file, and watches for readyLine.
type logFile struct {
	file   *os.File
	ready  chan struct{} // closed when readyLine has been seen
	onLine func([]byte)  // called with every line; may be nil

	// Only Write uses the fields below.
	seen bool
	rest []byte // the incomplete last line
}

// openLog opens the file for appending, so that a restarted member's earlier output is kept.
func openLog(path string, line func([]byte)) (*logFile, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	return &logFile{file: f, ready: make(chan struct{}), onLine: line}, nil
}

// Write implements io.Writer. It is called by the one goroutine that copies
// the process's output.
func (l *logFile) Write(p []byte) (int, error) {
	// Write to the file first, so that the line is already there when l.onLine is called.
	n, err := l.file.Write(p)
	l.rest = append(l.rest, p...)
	for {
		i := bytes.IndexByte(l.rest, '\n')
		if i < 0 {
			return n, err
		}
		l.handleLine(l.rest[:i])
		l.rest = l.rest[i+1:]
	}
}

func (l *logFile) handleLine(line []byte) {
	if !l.seen && bytes.Contains(line, []byte(readyLine)) {
		l.seen = true
		close(l.ready)
	}
	if l.onLine != nil {
		l.onLine(line)
	}
}

func (l *logFile) Close() error { return l.file.Close() }

// maxTailBytes bounds how much of a log is quoted in an error.
const maxTailBytes = 2 << 10

// logTail returns the last lines of a log, for an error message.
func logTail(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	if len(data) > maxTailBytes {
		data = data[len(data)-maxTailBytes:]
		if i := bytes.IndexByte(data, '\n'); i >= 0 {
			data = data[i+1:]
		}
	}
	return string(data)
}
