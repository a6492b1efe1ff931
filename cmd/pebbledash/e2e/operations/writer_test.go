package operations

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// writers is the number of concurrent writers.
	writers = 4
	// callTimeout is half of kube-apiserver's request timeout.
	callTimeout = 30 * time.Second
)

// maxLeaderStops is the maximum number of times that one test stops the leader.
const maxLeaderStops = 3

// writer puts keys one at a time, and reads each key back. It uses client/v3 with all endpoints, and never retries a
// failed call.
type writer struct {
	client *clientv3.Client
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu    sync.Mutex
	calls int
	// unknownOutcomeErrs holds the errors of writes that might or might not have happened.
	unknownOutcomeErrs []string
	// failed holds all other errors.
	failed     []string
	maxLatency time.Duration
}

// writer implements the shell commands "writer start ENDPOINTS" and "writer stop". "writer stop" fails if a writer has
// seen an unexpected error.
func (m *machines) writer(words []string) (string, error) {
	if len(words) == 0 {
		return "", errors.New("want start or stop")
	}
	switch words[0] {
	case "start":
		w, err := startWriter(filepath.Join(m.root, "etc/pebbledash/tls"), strings.Split(words[1], ","))
		if err != nil {
			return "", err
		}
		m.mu.Lock()
		m.writers = append(m.writers, w)
		m.mu.Unlock()
		return "", nil
	case "stop":
		m.mu.Lock()
		defer m.mu.Unlock()
		var said strings.Builder
		var errs []error
		for _, w := range m.writers {
			allowed := writers * maxLeaderStops
			if m.requireOutcome {
				allowed = 0
			}
			one, err := w.stop(allowed)
			said.WriteString(one)
			errs = append(errs, err)
		}
		m.writers = nil
		return said.String(), errors.Join(errs...)
	}
	return "", fmt.Errorf("%q", words[0])
}

func startWriter(folder string, endpoints []string) (*writer, error) {
	pair, err := tls.LoadX509KeyPair(filepath.Join(folder, "client.crt"), filepath.Join(folder, "client.key"))
	if err != nil {
		return nil, err
	}
	ca, err := os.ReadFile(filepath.Join(folder, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(),
		TLS: &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, Certificates: []tls.Certificate{pair}},
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &writer{client: client, cancel: cancel}
	for i := range writers {
		w.wg.Go(func() { w.run(ctx, i) })
	}
	return w, nil
}

func (w *writer) run(ctx context.Context, i int) {
	for n := 0; ctx.Err() == nil; n++ {
		key := fmt.Sprintf("/registry/pods/writer-%d/%d", i, n%100)
		value := fmt.Sprint(n)
		var put error
		w.call(ctx, true, func(ctx context.Context) error {
			_, put = w.client.Put(ctx, key, value)
			return put
		})
		w.call(ctx, false, func(ctx context.Context) error {
			r, err := w.client.Get(ctx, key)
			if err == nil && put == nil && (len(r.Kvs) != 1 || string(r.Kvs[0].Value) != value) {
				err = fmt.Errorf("%s differs from the value that was put", key)
			}
			return err
		})
	}
}

func (w *writer) call(ctx context.Context, write bool, f func(context.Context) error) {
	begin := realTime.Now()
	bounded, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	err := f(bounded)
	if ctx.Err() != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls++
	w.maxLatency = max(w.maxLatency, realTime.Since(begin))
	switch {
	case err == nil:
	case write && code(err) == codes.Unavailable:
		// The leader may have died with this write in flight, and the client library retries only reads. In that
		// case the error is "request timed out, possibly due to previous leader failure". Pebbledash returns it at once.
		// etcd 3.7.5 takes seven seconds, and sometimes returns it even after a graceful stop.
		w.unknownOutcomeErrs = append(w.unknownOutcomeErrs, err.Error())
	default:
		w.failed = append(w.failed, err.Error())
	}
}

// code returns an error's gRPC code, even if the client library has converted the error.
func code(err error) codes.Code {
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return known.Code()
	}
	return status.Code(err)
}

// stop stops the writer and returns a summary of its calls. It tolerates up to maxUnknown writes with an unknown
// outcome, and no other errors.
func (w *writer) stop(maxUnknown int) (string, error) {
	w.cancel()
	w.wg.Wait()
	if err := w.client.Close(); err != nil && !errors.Is(err, context.Canceled) {
		return "", err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	said := fmt.Sprintf("%d calls, the slowest took %v; the outcome of %d writes is not known; %d calls failed\n%s\n",
		w.calls, w.maxLatency, len(w.unknownOutcomeErrs), len(w.failed), strings.Join(append(w.unknownOutcomeErrs, w.failed...), "\n"))
	switch {
	case len(w.failed) > 0 || len(w.unknownOutcomeErrs) > maxUnknown:
		return said, errors.New(said)
	case w.calls == 0:
		return said, errors.New("nothing was written")
	}
	return said, nil
}
