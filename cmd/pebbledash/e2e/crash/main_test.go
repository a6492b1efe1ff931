package crash_test

import (
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"testing"

	"google.golang.org/grpc/grpclog"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// The environment variables of these tests.
const (
	killsVariable = "PEBBLEDASH_KILLS"
	seedVariable  = "PEBBLEDASH_SEED"

	defaultKills = 3
)

// target is the program under test. It is set once, before any test runs.
var target *server.Binary

func TestMain(m *testing.M) {
	flag.Parse()
	// Silence gRPC, which would log each killed server.
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	os.Exit(server.RunTests(m, &target))
}

// TestKill kills a single server under load; see doc.go.
func TestKill(t *testing.T) {
	kills := int(uintFromEnv(t, killsVariable, defaultKills))
	seed := seeds.First()
	t.Logf("%s, %d kills, seed %d", target.Path, kills, seed)

	s := newSession(t, seed)
	s.begin(t)
	for range kills {
		if s.hasViolation() {
			break
		}
		s.round(t)
	}
	if !s.hasViolation() {
		s.finish(t)
	}
	s.report(t.Output(), s.judge())
	for _, task := range tasks {
		// If the run had at least ten kills per task, each task must have been interrupted at least once.
		if s.stats.kills >= 10*len(tasks) && s.stats.killsByTask[task.name] == 0 && (task.name != "backup" || target.Target != server.Etcd) {
			t.Errorf("the server was never killed during a %s", task.name)
		}
	}
	s.reportViolations(t, fmt.Sprintf("%s=%d go test ./cmd/pebbledash/e2e/crash -run 'TestKill$' -count=1 -v", killsVariable, kills))
}

func uintFromEnv(t *testing.T, variable string, otherwise uint64) uint64 {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return otherwise
	}
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		t.Fatalf("%s: %v", variable, err)
	}
	return n
}
