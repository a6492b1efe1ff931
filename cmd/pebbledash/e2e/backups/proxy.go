package backups

import (
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

// Proxy passes requests to a Bucket, and makes a fraction of them fail.
type Proxy struct {
	*httptest.Server
	bucket http.Handler

	mu          sync.Mutex // guards the fields below
	random      *rand.Rand
	failureRate float64
	failed      int
}

// The proxy either passes a request on, or makes it fail in one of four ways.
const (
	noFault = iota
	slowDown
	requestLost
	answerLost
	answerCut
)

// NewProxy returns a proxy that is not started yet: call Start or StartTLS.
func (b *Bucket) NewProxy(tb testing.TB) *Proxy {
	tb.Helper()
	target, err := url.Parse(b.URL)
	require.NoError(tb, err)
	p := &Proxy{random: rand.New(rand.NewPCG(seeds.First(), 0))}
	p.bucket = &httputil.ReverseProxy{ErrorLog: log.New(io.Discard, "", 0), Rewrite: func(r *httputil.ProxyRequest) {
		r.SetURL(target)
		// Keep the original Host header, because it is part of the request's S3 signature.
		r.Out.Host = r.In.Host
	}}
	p.Server = httptest.NewUnstartedServer(p)
	p.Config.ErrorLog = log.New(io.Discard, "", 0)
	tb.Cleanup(p.Close)
	return p
}

// Fail sets the fraction of requests that fail.
func (p *Proxy) Fail(failureRate float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failureRate = failureRate
}

// Failed returns how many requests have failed.
func (p *Proxy) Failed() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failed
}

func (p *Proxy) pickFault() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.random.Float64() >= p.failureRate {
		return noFault
	}
	p.failed++
	if p.failureRate == 1 {
		return slowDown
	}
	return slowDown + p.random.IntN(answerCut)
}

// ServeHTTP implements http.Handler.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch fault := p.pickFault(); fault {
	case noFault:
		p.bucket.ServeHTTP(w, r)
		return
	case slowDown:
		http.Error(w, "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>", http.StatusServiceUnavailable)
		return
	case answerLost, answerCut:
		answer := httptest.NewRecorder()
		p.bucket.ServeHTTP(answer, r)
		if fault == answerCut && r.Method == http.MethodGet && answer.Code < 300 && !r.URL.Query().Has("location") {
			maps.Copy(w.Header(), answer.Header())
			w.WriteHeader(answer.Code)
			_, _ = w.Write(answer.Body.Bytes()[:answer.Body.Len()/2])
			_ = http.NewResponseController(w).Flush()
		}
	}
	panic(http.ErrAbortHandler)
}
