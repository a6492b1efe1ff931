package pages

import (
	"io"
	"log"
	"net/http"
	"slices"
	"time"
)

const (
	headerTimeout  = 30 * time.Second
	idleTimeout    = 2 * time.Minute
	maxHeaderBytes = 64 << 10
)

// A Mux routes HTTP requests to their handlers. The client ports share one Mux, and the metrics ports share another.
type Mux struct {
	mux   *http.ServeMux
	paths []string
}

// NewMux returns a Mux that serves etcd's HTTP endpoints, such as /version and /metrics.
func NewMux(etcd Etcd) *Mux {
	m := NewEmptyMux()
	etcd.install(m)
	return m
}

// NewEmptyMux returns a Mux without pages.
func NewEmptyMux() *Mux { return &Mux{mux: http.NewServeMux()} }

// Handle registers a handler for a path, like [http.ServeMux.Handle].
//
// REQUIRES: the Mux serves no requests yet.
func (m *Mux) Handle(path string, handler http.Handler) {
	m.mux.Handle(path, handler)
	m.paths = append(m.paths, path)
}

// Paths returns the paths of all pages.
func (m *Mux) Paths() []string { return slices.Clone(m.paths) }

// ServeHTTP implements http.Handler.
func (m *Mux) ServeHTTP(w http.ResponseWriter, r *http.Request) { m.mux.ServeHTTP(w, r) }

// GetOnly returns a handler that refuses all methods but GET.
func GetOnly(serve http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			w.Header().Set("Allow", http.MethodGet)
			http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
			return
		}
		serve(w, r)
	})
}

// NewServer returns an HTTP server with limits on headers and idle connections.
func NewServer(handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          log.New(io.Discard, "", 0), // Keep net/http from logging clients' errors.
	}
}
