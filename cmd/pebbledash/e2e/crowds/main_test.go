//go:build linux

package crowds

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var (
	drawsFlag    = flag.Int("draws", 0, "number of draws, from the seed in PEBBLEDASH_SEED; -parallel of them run at once")
	seedsFlag    = flag.String("seeds", "", "seeds to run instead, separated by commas")
	rowsFlag     = flag.Bool("rows", false, "let the crowds send the rows of the wide benchmark; 60 draws have all")
	describeFlag = flag.Bool("describe", false, "print the draws, and run nothing")
	imagesFlag   = flag.String("images", "/dev/shm", "directory for the disks' images; it should be in memory")
	logsFlag     = flag.String("logs", os.TempDir(), "directory in which a failed draw keeps its logs")
	keepFlag     = flag.Bool("keep", false, "keep the logs of draws that pass too")
)

// cleanupTimeout is the time that draws get to remove their disks before the timeout of "go test" ends the process.
const cleanupTimeout = 30 * time.Second

func TestMain(m *testing.M) {
	if text := os.Getenv(childVariable); text != "" {
		if err := runChild(text); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	m.Run()
}

func TestDraws(t *testing.T) {
	chosen := chosenSeeds(t)
	if len(chosen) == 0 {
		t.Skip("use `make crowds`")
	}
	if *describeFlag {
		for _, seed := range chosen {
			fmt.Fprintln(os.Stdout, drawOf(seed, *rowsFlag))
		}
		return
	}
	if _, err := os.Stat(memoryGroups); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and cgroup v1")
	}
	program := server.Program(t).Path
	ctx := untilInterrupted(t)
	for _, seed := range chosen {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			require.NoError(t, context.Cause(ctx))
			tr := &trial{draw: drawOf(seed, *rowsFlag), program: program}
			findings := tr.run(ctx)
			report := fmt.Sprintf("%s\n%s", tr.draw, strings.Join(tr.evidence, "\n"))
			if len(findings) > 0 {
				t.Fatalf("%s\nFAILED: %s\nlogs: %s\nrepeat: %s=%s make -o build %s SEEDS=%d",
					report, strings.Join(findings, "\nFAILED: "), tr.logs, server.BinaryVariable, program, either(*rowsFlag, "row-crowds", "crowds"), seed)
			}
			if *keepFlag {
				report += "\nlogs: " + tr.logs
			} else {
				require.NoError(t, os.RemoveAll(tr.logs))
			}
			t.Log(report)
		})
	}
}

func drawOf(seed uint64, hasRows bool) *draw {
	if hasRows {
		return newRowsDraw(seed)
	}
	return newDraw(seed, exclusions)
}

func chosenSeeds(t *testing.T) (chosen []uint64) {
	t.Helper()
	if *seedsFlag == "" {
		first := seeds.First()
		for i := range uint64(*drawsFlag) {
			chosen = append(chosen, first+i)
		}
		return chosen
	}
	for text := range strings.SplitSeq(*seedsFlag, ",") {
		seed, err := strconv.ParseUint(text, 10, 64)
		require.NoError(t, err)
		chosen = append(chosen, seed)
	}
	return chosen
}

// untilInterrupted returns a context that ends at a signal, or shortly before the test's timeout. Both would otherwise
// leave mounts and control groups behind.
func untilInterrupted(t *testing.T) context.Context {
	t.Helper()
	// If the reader of the output exits, let the write fail instead of the process.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	ctx, stop := signal.NotifyContext(t.Context(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	t.Cleanup(stop)
	if deadline, ok := t.Deadline(); ok {
		ctx, stop = context.WithDeadline(ctx, deadline.Add(-cleanupTimeout))
		t.Cleanup(stop)
	}
	return ctx
}
