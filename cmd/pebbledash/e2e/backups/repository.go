package backups

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/backup"
)

// Repository runs "pebbledash backup" on one repository.
type Repository struct {
	Program string
	// Flags are passed to every subcommand, and select the repository.
	Flags []string
}

// NewRepository returns an encrypted repository in the bucket BucketName, at the given S3 endpoint.
func NewRepository(tb testing.TB, program, endpoint string) Repository {
	tb.Helper()
	key := filepath.Join(tb.TempDir(), "key")
	Repository{Program: program}.Run(tb, "keygen", key)
	return Repository{program, []string{"--repository=s3://" + BucketName + "/cluster", "--encryption-key-file=" + key}}.At(endpoint)
}

// At returns a copy of r that uses another S3 endpoint.
func (r Repository) At(endpoint string) Repository {
	return Repository{r.Program, append(slices.Clone(r.Flags), "--s3-endpoint="+endpoint)}
}

// Command returns a command that runs "pebbledash backup" with args. It inherits no environment.
func (r Repository) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, r.Program, slices.Concat([]string{"backup"}, args, r.Flags)...)
	cmd.Env = append(Env(), "PEBBLEDASH_ALLOW_UNENCRYPTED=true") // Older releases would refuse the flag.
	return cmd
}

// Try runs a subcommand, and returns its stdout. If the command fails, the error includes its stdout and stderr.
func (r Repository) Try(ctx context.Context, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	out, err := r.Command(ctx, args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("the backup command %v failed: %w; output: %s%s", args, err, out, exit.Stderr)
	}
	return string(out), err
}

// Run runs a subcommand that must succeed.
func (r Repository) Run(tb testing.TB, args ...string) string {
	tb.Helper()
	out, err := r.Try(tb.Context(), args...)
	require.NoError(tb, err)
	return out
}

// Follower is a running "backup follow".
type Follower struct {
	cmd    *exec.Cmd
	exited <-chan struct{}
	log    string
}

// Follow starts "backup follow", which runs until the test ends.
func (r Repository) Follow(tb testing.TB, args ...string) *Follower {
	tb.Helper()
	f := &Follower{cmd: r.Command(context.WithoutCancel(tb.Context()), append([]string{"follow"}, args...)...), log: filepath.Join(tb.TempDir(), "follower.log")}
	f.exited = server.RunProgram(tb, f.cmd, f.log)
	return f
}

// End sends a signal to the "backup follow" process, waits for it to exit, and returns its log. The test fails if the
// process had already exited, or has logged a secret.
func (f *Follower) End(tb testing.TB, signal os.Signal) string {
	tb.Helper()
	require.NoError(tb, f.cmd.Process.Signal(signal))
	<-f.exited
	require.True(tb, signal == os.Kill || f.cmd.ProcessState.Success(), f.cmd.ProcessState)
	log, err := os.ReadFile(f.log)
	require.NoError(tb, err)
	require.NotRegexp(tb, SecretKey+"|AGE-SECRET-KEY", string(log))
	return string(log)
}

// Span is a row of "backup list --coverage".
type Span struct {
	Line     string
	Covered  bool
	From, To backup.Point
}

// WaitFor waits until the repository can restore the given revision or a later one. It returns the rows of "backup list
// --coverage".
func (r Repository) WaitFor(tb testing.TB, revision int64) (spans []Span) {
	tb.Helper()
	Eventually(tb, fmt.Sprint("the repository reaches revision ", revision), func(ctx context.Context) error {
		out, err := r.Try(ctx, "list", "--coverage", "-w", "json")
		if err != nil {
			return err
		}
		require.NoError(tb, json.Unmarshal([]byte(out), &spans))
		if len(spans) == 0 ||
			!spans[len(spans)-1].Covered || spans[len(spans)-1].To.Revision < revision {
			return fmt.Errorf("the requested revision is not backed up yet; \"backup list --coverage\" printed: %s",
				out)
		}
		return nil
	})
	return spans
}

// WholeHistory is the flag that makes a member keep the history of all resources. CompareMoments needs it.
const WholeHistory = "--history-retention=24h,events#24h,leases#24h,masterleases#24h,peerserverleases#24h"

// CompareMoments picks n random moments from the given spans, and restores them alternately by revision and by time. It
// compares the restored keys with the source cluster's history.
func (r Repository) CompareMoments(tb testing.TB, source *clientv3.Client, spans []Span, n int) {
	tb.Helper()
	random := rand.New(rand.NewPCG(seeds.First(), 1))
	spans = slices.DeleteFunc(slices.Clone(spans), func(s Span) bool { return !s.Covered || s.From.Revision == s.To.Revision })
	require.NotEmpty(tb, spans)
	for i := range n {
		s := spans[random.IntN(len(spans))]
		revision := s.From.Revision + random.Int64N(s.To.Revision-s.From.Revision+1)
		at := fmt.Sprint(revision)
		targetTime := s.From.Time.Add(time.Duration(random.Int64N(int64(s.To.Time.Sub(s.From.Time))))).Truncate(time.Millisecond)
		if i%2 == 1 {
			at = targetTime.UTC().Format(time.RFC3339Nano)
		}
		dir := filepath.Join(tb.TempDir(), "data")
		urls, err := server.FreeURLs(1)
		require.NoError(tb, err)
		output := r.Run(tb, "restore", "--at="+at, "--keep-revisions", "--data-dir="+dir,
			"--initial-cluster=default="+urls[0], "--initial-advertise-peer-urls="+urls[0])
		// Read the restored revision from the command's output. The restored member's current revision may be higher,
		// because leases can expire after the member starts.
		var restoredAt int64
		_, err = fmt.Sscanf(output[strings.LastIndex(output, ", revision "):], ", revision %d", &restoredAt)
		require.NoError(tb, err, output)
		if i%2 == 1 {
			// Revision times are accurate only to about a second, so accept any revision of the previous two seconds.
			earliest, _ := history(tb, source, &historypb.Moment{At: &historypb.Moment_Time{Time: targetTime.Add(-2 * time.Second).UnixMilli()}})
			latest, _ := history(tb, source, &historypb.Moment{At: &historypb.Moment_Time{Time: targetTime.UnixMilli()}})
			require.LessOrEqual(tb, earliest, restoredAt, at)
			require.LessOrEqual(tb, restoredAt, latest, at)
			revision = restoredAt
		}
		require.Equal(tb, revision, restoredAt)
		restored := server.Run(tb, server.Config{Binary: r.Program, DataDir: dir, PeerURL: urls[0]})
		_, want := history(tb, source, &historypb.Moment{At: &historypb.Moment_Revision{Revision: revision}})
		require.Equal(tb, slices.DeleteFunc(want, lacksHistory), slices.DeleteFunc(keysAt(tb, restored.Endpoint(), revision), lacksHistory), "at %s", at)
		require.NoError(tb, restored.Kill())
		tb.Logf("--at=%s is revision %d, with %d keys as in the history", at, revision, len(want))
	}
}

// lacksHistory reports whether key is kube-apiserver's compact_rev_key, whose old versions are never kept. The argument
// is in the format that [describe] returns.
func lacksHistory(key string) bool { return strings.HasPrefix(key, `"compact_rev_key" `) }

func describe(key []byte, create, mod, version, lease int64, value []byte) string {
	return fmt.Sprintf("%q %d %d %d %d %x", key, create, mod, version, lease, sha256.Sum256(value))
}

// history reads the source cluster's History service. It returns the revision and the keys at the given moment.
func history(tb testing.TB, source *clientv3.Client, at *historypb.Moment) (revision int64, keys []string) {
	tb.Helper()
	stream, err := historypb.NewHistoryClient(source.ActiveConnection()).Versions(tb.Context(),
		&historypb.VersionsRequest{Key: []byte{0}, RangeEnd: []byte{0}, From: at, To: at})
	require.NoError(tb, err)
	for {
		msg, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return revision, keys
		}
		require.NoError(tb, err)
		if head := msg.Head; head != nil {
			revision = head.To
			require.LessOrEqual(tb, head.Since, max(revision, 1), "the member's history does not reach back to the moment")
		}
		for _, v := range msg.Versions {
			keys = append(keys, describe(v.Key, v.CreateRevision, v.Revision, v.Version, v.Lease, v.Value))
		}
	}
}

func keysAt(tb testing.TB, endpoint string, revision int64) (keys []string) {
	tb.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	require.NoError(tb, err)
	defer func() { _ = client.Close() }()
	r, err := client.Get(tb.Context(), "\x00", clientv3.WithFromKey(), clientv3.WithRev(revision))
	require.NoError(tb, err)
	for _, kv := range r.Kvs {
		keys = append(keys, describe(kv.Key, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease, kv.Value))
	}
	return keys
}
