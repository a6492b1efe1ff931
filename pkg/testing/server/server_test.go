package server

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// fakeVariable names the environment variable that makes this test binary imitate a member instead of running tests.
const fakeVariable = "PEBBLEDASH_FAKE_MEMBER"

func TestMain(m *testing.M) {
	if play := os.Getenv(fakeVariable); play != "" {
		os.Exit(fakeMember(play))
	}
	os.Exit(m.Run())
}

// fakeMember imitates a member. play selects its behaviour.
func fakeMember(play string) int {
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	fmt.Fprintln(os.Stdout, "I am", play)
	switch play {
	case "refuses to start":
		fmt.Fprintln(os.Stderr, "no such flag")
		return 3
	case "is never ready":
		select {}
	case "says it in pieces":
		for _, piece := range []string{"ready to ser", "ve client", " requests\n"} {
			fmt.Fprint(os.Stderr, piece)
		}
	case "ends by itself":
		fmt.Fprintln(os.Stdout, readyLine)
		return 4
	case "says it on stdout":
		fmt.Fprintln(os.Stdout, readyLine)
	}
	<-term
	return 5
}

func fakeMemberConfig(tb testing.TB, play string) Config {
	tb.Helper()
	exe, err := os.Executable()
	require.NoError(tb, err)
	return Config{
		Binary:  exe,
		DataDir: filepath.Join(tb.TempDir(), "data"),
		Env:     []string{fakeVariable + "=" + play},
	}
}

func TestStartReportsHowItFailed(t *testing.T) {
	_, err := Start(t.Context(), fakeMemberConfig(t, "refuses to start"))
	require.ErrorContains(t, err, "exit status 3")
	require.ErrorContains(t, err, "no such flag", "the error quotes the log")

	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	_, err = Start(ctx, fakeMemberConfig(t, "is never ready"))
	require.ErrorIs(t, err, context.DeadlineExceeded)

	_, err = Start(t.Context(), Config{Binary: "/nonexistent", DataDir: t.TempDir()})
	require.ErrorIs(t, err, os.ErrNotExist)
	_, err = Start(t.Context(), Config{})
	require.Error(t, err)
}

func TestReadyLine(t *testing.T) {
	for _, play := range []string{"says it in pieces", "says it on stdout"} {
		t.Run(play, func(t *testing.T) {
			s := Run(t, fakeMemberConfig(t, play))
			require.Positive(t, s.StartDuration())
			require.Contains(t, s.LogTail(), "I am "+play)
		})
	}
}

func TestLifecycle(t *testing.T) {
	s := Run(t, fakeMemberConfig(t, "says it on stdout"))
	endpoint := s.Endpoint()
	first := s.Pid()
	require.ErrorContains(t, s.Restart(t.Context()), "is still running")

	require.NoError(t, s.Kill())
	<-s.Exited()
	require.ErrorIs(t, syscall.Kill(first, 0), syscall.ESRCH, "the process still exists")
	require.NoError(t, s.Kill(), "a second Kill must succeed")
	require.NoError(t, s.Signal(syscall.SIGSTOP), "Signal must succeed after the process has exited")

	require.NoError(t, s.Restart(t.Context()))
	require.NotEqual(t, first, s.Pid())
	require.Equal(t, endpoint, s.Endpoint())

	state, err := s.Stop()
	require.NoError(t, err)
	require.Equal(t, 5, state.ExitCode(), "the process did not handle SIGTERM")
}

func TestExitedReportsUnrequestedExit(t *testing.T) {
	s := Run(t, fakeMemberConfig(t, "ends by itself"))
	<-s.Exited()
	state, err := s.Stop()
	require.NoError(t, err)
	require.Equal(t, 4, state.ExitCode())
}

func TestEtcdEnvVarsAreNotInherited(t *testing.T) {
	t.Setenv("ETCD_NAME", "someone else")
	cfg := Config{Env: []string{"A=b"}}
	for _, kv := range cfg.environ() {
		require.NotContains(t, kv, "ETCD_NAME")
	}
	require.Contains(t, cfg.environ(), "A=b")
}

// TestTarget runs the program under test, instead of the fake member.
func TestTarget(t *testing.T) {
	bin := Program(t)
	s := Run(t, Config{Binary: bin.Path})

	health := func() {
		t.Helper()
		_, err := Fetch(t.Context(), nil, s.Endpoint()+"/health")
		require.NoError(t, err)
	}
	health()
	require.NoError(t, s.Kill())
	require.NoError(t, s.Restart(t.Context()))
	health()
	_, err := s.Stop()
	require.NoError(t, err)
	t.Logf("%s was ready after %v", bin.Path, s.StartDuration())
}
