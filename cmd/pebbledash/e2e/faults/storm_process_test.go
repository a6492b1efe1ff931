//go:build linux

package faults

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// stormVariable makes the test program a storm's client. It holds the URL, the resource, the writers and the bytes of a value.
const stormVariable = "PEBBLEDASH_STORM_CLIENT"

// start runs the storm in a process with a low priority, so that it does not delay the timed clients. stop returns the
// storm's figures.
func (s storm) start(t *testing.T, url, resource string) (stop func() string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "nice", "-n", "19", os.Args[0])
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%s %s %d %d", stormVariable, url, resource, s.writers, s.valueBytes))
	var figures bytes.Buffer
	cmd.Stdout, cmd.Stderr = &figures, os.Stderr
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	return func() string {
		require.NoError(t, input.Close())
		require.NoError(t, cmd.Wait())
		return figures.String()
	}
}

// runStormClient writes until its input ends, and then prints the puts a second and the failures. The process must exit next.
func runStormClient(settings string) error {
	var url, resource string
	var writers, valueBytes int
	if _, err := fmt.Sscan(settings, &url, &resource, &writers, &valueBytes); err != nil {
		return err
	}
	lib, err := dial(url) // kube-apiserver also has one connection for each resource.
	if err != nil {
		return err
	}
	var puts, failed atomic.Int64
	began := clock.Real{}.Now()
	for w := range writers {
		go func() {
			for i := 0; ; i++ {
				if _, err := lib.Put(context.Background(), fmt.Sprintf("/registry/%s/storm/%d.%d", resource, w, i), randomValue(valueBytes)); err != nil {
					failed.Add(1)
				} else {
					puts.Add(1)
				}
			}
		}()
	}
	_, err = io.Copy(io.Discard, os.Stdin)
	fmt.Fprintf(os.Stdout, "%.0f\t%d", float64(puts.Load())/clock.Real{}.Since(began).Seconds(), failed.Load())
	return err
}

// reserveProcessor keeps this process and its children off one processor until the test ends, and returns its number.
func reserveProcessor(t *testing.T) string {
	t.Helper()
	var allowed unix.CPUSet
	require.NoError(t, unix.SchedGetaffinity(0, &allowed))
	if allowed.Count() < 2 {
		t.Skip("needs two processors")
	}
	var all []string
	for i := 0; len(all) < allowed.Count(); i++ {
		if allowed.IsSet(i) {
			all = append(all, strconv.Itoa(i))
		}
	}
	pin := func(processors []string) {
		require.NoError(t, run("taskset", "--all-tasks", "--pid", "--cpu-list", strings.Join(processors, ","), strconv.Itoa(os.Getpid())))
	}
	pin(all[1:])
	t.Cleanup(func() { pin(all) })
	return all[0]
}

// keepInMemory keeps a program in the page cache until the test ends. Otherwise its first run waits for the disk
// whenever it reaches new code.
func keepInMemory(t *testing.T, path string) {
	t.Helper()
	f, err := os.Open(path)
	require.NoError(t, err)
	defer f.Close()
	info, err := f.Stat()
	require.NoError(t, err)
	pages, err := unix.Mmap(int(f.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_SHARED)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, unix.Munmap(pages)) })
	require.NoError(t, unix.Mlock(pages))
}
