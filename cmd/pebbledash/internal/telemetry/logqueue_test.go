package telemetry

import (
	"bufio"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coreos/go-systemd/v22/journal"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

func synchronousQueue() *logQueue { return &logQueue{clock: clock.NewManual(time.Time{})} }

func TestBlockedLogOutput(t *testing.T) {
	for _, output := range []string{"stderr", "journal"} {
		synctest.Test(t, func(t *testing.T) {
			r, w := io.Pipe()
			queue := &logQueue{clock: clock.Real{}}
			logger, _, err := newLogger(options.LogConfig{Outputs: []string{"stderr"}}, queue, nil, w)
			require.NoError(t, err)
			if output == "journal" {
				logger = queue.newLogger(journalTo(options.LogConfig{}, queue, func(line string, _ journal.Priority, _ map[string]string) error {
					_, err := io.WriteString(w, line+"\n")
					return err
				}, nil))
			}

			const (
				kept    = 16
				dropped = 3
			)
			start := time.Now()
			for i := range kept + dropped {
				logger.Info("line", "text", strings.Repeat("x", maxQueuedLogBytes/kept), "n", i)
			}
			require.Equal(t, maxLogWait, time.Since(start), "only the first line waits")
			require.EqualValues(t, dropped, queue.dropped.Load())
			require.NoError(t, queue.close(closers{}.Close), "close gives up")

			lines := bufio.NewScanner(r)
			lines.Buffer(nil, maxQueuedLogBytes)
			for i := range kept {
				require.True(t, lines.Scan())
				_, n, _ := strings.Cut(lines.Text(), " n=")
				require.Equal(t, strconv.Itoa(i), n)
			}
			require.True(t, lines.Scan())
			require.Contains(t, lines.Text(), "dropped log lines because the log output was blocked  lines=3")
			require.NoError(t, queue.close(w.Close))
			require.False(t, lines.Scan())
			require.Zero(t, queue.queuedBytes())
		})
	}
}

// A slow output delays a burst of lines by maxLogWait in total.
func TestSlowLogOutput(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := &logQueue{clock: clock.Real{}}
		for range 2 {
			start := time.Now()
			written := 0
			for range 50 {
				queue.add(1, func() {
					<-queue.clock.After(30 * time.Millisecond)
					written++
				})
			}
			require.Equal(t, maxLogWait, time.Since(start))
			require.NoError(t, queue.close(closers{}.Close))
			require.Equal(t, 50, written)
		}
	})
}

// If the output recovers during the shutdown, it gets the warning about dropped lines before it is closed.
func TestDroppedLinesAtShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		queue := &logQueue{clock: clock.Real{}}
		logger, _, err := newLogger(options.LogConfig{Outputs: []string{"stderr"}}, queue, nil, w)
		require.NoError(t, err)
		logger.Info("long", "text", strings.Repeat("x", maxQueuedLogBytes))
		logger.Info("dropped")
		go func() { _ = queue.close(w.Close) }()
		synctest.Wait()
		out, err := io.ReadAll(r)
		require.NoError(t, err)
		require.Contains(t, string(out[maxQueuedLogBytes:]), "lines=1")
	})
}
