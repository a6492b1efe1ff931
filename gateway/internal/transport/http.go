package transport

import (
	"bytes"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// This file serves plain HTTP requests, because a proxy may send them on the same connection as gRPC calls.

// serveHTTP passes a request to Config.HTTP.
func (s *Call) serveHTTP() {
	w := &responseWriter{call: s, header: http.Header{}}
	defer func() {
		// As in net/http, a panic in the handler ends only this request.
		s.endStream(nil, recover() != nil || w.err != nil)
	}()
	if r, err := s.httpRequest(); err != nil {
		http.Error(w, "malformed path", http.StatusBadRequest)
	} else {
		w.head = r.Method == http.MethodHead
		s.conn.server.cfg.HTTP.ServeHTTP(w, r)
	}
	w.sendHeader(nil)
}

func (s *Call) httpRequest() (*http.Request, error) {
	r := &http.Request{
		Proto: "HTTP/2.0", ProtoMajor: 2, Header: http.Header{}, RemoteAddr: s.conn.nc.RemoteAddr().String(),
		Body: io.NopCloser(s.incoming), ContentLength: int64(s.request.length),
	}
	for _, f := range s.request.fields {
		switch {
		case f.kind == fieldMethod:
			r.Method = f.value
		case f.kind == fieldPath:
			r.RequestURI = f.value
		case f.kind == fieldAuthority, f.kind == fieldHost && r.Host == "":
			r.Host = f.value
		case !isPseudo(f):
			r.Header.Add(f.name, f.value)
		}
	}
	if p, ok := peer.FromContext(s.base); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			r.TLS = &info.State
		}
	}
	var err error
	r.URL, err = url.ParseRequestURI(r.RequestURI)
	return r.WithContext(s.Context()), err
}

// responseWriter is the http.ResponseWriter that is passed to Config.HTTP. It sends no trailers and no 1xx responses.
type responseWriter struct {
	call   *Call
	header http.Header
	// status and fields are set by WriteHeader, and sent with the first bytes of the body.
	status int
	fields metadata.MD
	head   bool // the request is a HEAD, so the response has no body
	sent   bool // sendHeader has run
	// err is set if the header could not be sent.
	err error
}

// Header implements http.ResponseWriter.
func (w *responseWriter) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *responseWriter) WriteHeader(status int) {
	if w.status != 0 || status < http.StatusOK {
		return
	}
	w.status = status
	w.fields = metadata.Pairs("date", now().UTC().Format(http.TimeFormat))
	for name, values := range w.header {
		switch strings.ToLower(name) {
		case "connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade", "trailer":
		default:
			if httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(strings.Join(values, "")) {
				w.fields.Set(name, values...)
			}
		}
	}
}

// sendHeader sends the response header, unless it was already sent. If the handler set no content type, sendHeader
// guesses one from the given body.
func (w *responseWriter) sendHeader(body []byte) {
	if w.sent {
		return
	}
	w.sent = true
	w.WriteHeader(http.StatusOK)
	if len(body) > 0 && w.fields["content-type"] == nil {
		w.fields.Set("content-type", http.DetectContentType(body))
	}
	s := w.call
	c := w.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.headerRoomLocked(w.fields) < 0 {
		w.err = errHeaderList
	} else if !s.closed {
		s.sendHTTPHeaderLocked(w.status, w.fields)
	}
}

// Write implements http.ResponseWriter. Like a stream's SendMsg, it blocks while the client is slow to read.
func (w *responseWriter) Write(b []byte) (n int, err error) {
	w.sendHeader(b)
	if w.err != nil {
		return 0, w.err
	}
	for n < len(b) && !w.head {
		part := b[n:min(len(b), n+largestFrame)]
		w.call.waitReady()
		if err := w.call.sendPart(mem.SliceBuffer(bytes.Clone(part))); err != nil {
			return n, err
		}
		n += len(part)
	}
	return len(b), nil
}

// SetWriteDeadline implements the method of http.ResponseController. If a part of the response is still queued at the
// deadline, the stream is reset. The zero time clears the deadline.
func (w *responseWriter) SetWriteDeadline(deadline time.Time) error {
	s := w.call
	c := w.call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	s.writeDeadline = 0
	if !deadline.IsZero() {
		s.writeDeadline = c.server.ticks.Load() + c.server.inTicks(max(deadline.Sub(now()), 1))
	}
	return nil
}

// SetReadDeadline implements the method of http.ResponseController, but only for a deadline that has passed.
func (w *responseWriter) SetReadDeadline(deadline time.Time) error {
	if deadline.IsZero() || deadline.After(now()) {
		return http.ErrNotSupported
	}
	w.call.incoming.close(os.ErrDeadlineExceeded)
	return nil
}

// Flush implements http.Flusher.
func (w *responseWriter) Flush() {
	w.sendHeader(nil)
	w.call.conn.flush()
}
