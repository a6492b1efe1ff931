package scrape

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/common/expfmt"
)

type handler struct {
	// general is Prometheus' handler.
	general     http.Handler
	source      prometheus.Collector
	compressors sync.Pool

	// mu guards page. The collectors run while it is held.
	mu   sync.Mutex
	page page
}

// NewHandler returns a handler that serves the metrics of g.
func NewHandler(g prometheus.Gatherer) http.Handler {
	general := promhttp.HandlerFor(g, promhttp.HandlerOpts{})
	registry, ok := g.(*prometheus.Registry)
	if !ok {
		return general
	}
	h := &handler{general: general, source: registry}
	h.compressors.New = func() any {
		w, _ := gzip.NewWriterLevel(io.Discard, gzip.BestSpeed) // The level is valid.
		return w
	}
	return h
}

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	format := expfmt.NegotiateAccept(r.Header, expfmt.DefaultAcceptedFormats()...)
	isGzip, ok := negotiateGzip(r.Header.Values("Accept-Encoding"))
	var body []byte
	if ok && format.FormatType() == expfmt.TypeTextPlain && r.URL.RawQuery == "" {
		body = h.text()
	}
	if body == nil {
		h.general.ServeHTTP(w, r)
		return
	}
	if isGzip {
		body = h.compress(body)
		w.Header().Set("Content-Encoding", "gzip")
	}
	w.Header()["Vary"] = append(w.Header()["Vary"], "Accept", "Accept-Encoding")
	w.Header().Set("Content-Type", string(format))
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	_, _ = w.Write(body) // The client may have left.
}

// negotiateGzip reports whether a client wants gzip. ok is false if the client states preferences.
func negotiateGzip(accepted []string) (isGzip, ok bool) {
	for coding := range strings.SplitSeq(strings.Join(accepted, ","), ",") {
		switch strings.TrimSpace(coding) {
		case "gzip":
			isGzip = true
		case "", "deflate", "br", "zstd":
		default:
			return false, len(accepted) == 1 && accepted[0] == "identity"
		}
	}
	return isGzip, true
}

// text returns the current metrics, or nil after an error.
func (h *handler) text() []byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.page.update(h.source) {
		h.page = page{}
		return nil
	}
	return h.page.text()
}

func (h *handler) compress(text []byte) []byte {
	w := h.compressors.Get().(*gzip.Writer)
	defer h.compressors.Put(w)
	var compressed bytes.Buffer
	w.Reset(&compressed)
	_, _ = w.Write(text) // A bytes.Buffer does not fail.
	_ = w.Close()
	return compressed.Bytes()
}
