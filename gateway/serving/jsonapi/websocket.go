package jsonapi

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/gorilla/websocket"

	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// WebSockets let a browser stream in both directions. As in etcd, the client's messages form the body of one POST
// request, and each line of the response is sent back as a message.

const (
	// A browser cannot set headers on a WebSocket. So the browser sends its token in a cookie, or by requesting the
	// subprotocol "Bearer, <token>".
	webSocketCookie   = "token"
	webSocketProtocol = "Sec-WebSocket-Protocol"
	webSocketBearer   = "Bearer"
	webSocketBuffer   = 1 << 10
	// webSocketPieceBytes is how much of a message is read ahead.
	webSocketPieceBytes = 4 << 10
	// webSocketGrace is how long a client may take to receive the last message when the server stops.
	webSocketGrace = time.Second
)

// webSockets wraps a handler so that it also serves WebSockets. An incoming message larger than maxBytes closes the
// connection.
func (h *Handler) webSockets(maxBytes int64, next http.Handler) http.Handler {
	upgrader := websocket.Upgrader{
		ReadBufferSize:  webSocketBuffer,
		WriteBufferSize: webSocketBuffer,
		// Check --cors here, because a browser sends no preflight for a WebSocket. (etcd allows all origins.)
		CheckOrigin: func(r *http.Request) bool {
			return !httpaccess.HasForeignOrigin(r) || h.cfg.AllowsOrigin(r.Header.Get("Origin"))
		},
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !websocket.IsWebSocketUpgrade(r) {
			next.ServeHTTP(stallWriter{w, h.cfg.StallTimeout, h.newEvictor(r, http.NewResponseController(w).SetWriteDeadline)}, r)
			return
		}
		var header http.Header
		if strings.HasPrefix(r.Header.Get(webSocketProtocol), webSocketBearer) {
			header = http.Header{webSocketProtocol: {webSocketBearer}}
		}
		conn, err := upgrader.Upgrade(w, r, header)
		if err != nil {
			h.cfg.Logger.Debug("a client could not open a WebSocket", slog.Any("error", err))
			return
		}
		defer conn.Close()
		conn.SetReadLimit(maxBytes)
		h.serveWebSocket(conn, r, next)
	})
}

func (h *Handler) serveWebSocket(conn *websocket.Conn, r *http.Request, next http.Handler) {
	// Close the WebSocket ourselves when the server stops, because the HTTP server does not close hijacked
	// connections.
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	stop := context.AfterFunc(h.lifetime, func() {
		cancel()
		_ = conn.NetConn().SetDeadline(clock.Real{}.Now().Add(webSocketGrace))
	})
	defer stop()

	body, in := io.Pipe()
	defer in.Close()
	go func() {
		defer in.Close()
		defer cancel()
		piece := make([]byte, webSocketPieceBytes)
		// Keep reading after the last request, to notice when the client disconnects.
		for {
			_, message, err := conn.NextReader()
			if err != nil {
				return
			}
			// Pass the message on in pieces, so that it waits in the network while there is no memory for it. After a failed
			// read, NextReader fails too.
			if _, err := io.CopyBuffer(in, message, piece); err == nil {
				_, _ = io.WriteString(in, "\n")
			}
			if !streamsRequests(r) {
				// This RPC takes a single request. End the body now, because the handler reads to EOF before it starts
				// the RPC.
				_ = in.Close()
			}
		}
	}()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, r.URL.String(), body)
	if err != nil {
		return
	}
	request.RemoteAddr = r.RemoteAddr
	request.TLS = r.TLS
	for _, name := range []string{"Origin", "Referer", "Authorization"} {
		if v := r.Header.Get(name); v != "" {
			request.Header.Set(name, v)
		}
	}
	if _, token, ok := strings.Cut(r.Header.Get(webSocketProtocol), webSocketBearer+","); ok {
		request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(token))
	}
	if c, err := r.Cookie(webSocketCookie); err == nil {
		request.Header.Set("Authorization", "Bearer "+c.Value)
	}
	answer := &webSocketWriter{
		conn: conn, header: http.Header{}, timeout: h.cfg.StallTimeout, evictor: h.newEvictor(r, conn.NetConn().SetWriteDeadline),
	}
	next.ServeHTTP(answer, request)
	if answer.send() == nil {
		_ = conn.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseNormalClosure, ""))
	}
}

// webSocketWriter sends each written line as a message.
type webSocketWriter struct {
	conn   *websocket.Conn
	header http.Header
	// timeout is how long the client may take to read each MiB of a message.
	timeout time.Duration
	evictor *evictor
	// line buffers an incomplete line.
	line []byte
}

func (w *webSocketWriter) Header() http.Header { return w.header }
func (w *webSocketWriter) WriteHeader(int)     {}

// SetReadDeadline implements the method of http.ResponseController.
func (w *webSocketWriter) SetReadDeadline(deadline time.Time) error {
	return w.conn.NetConn().SetReadDeadline(deadline)
}

// Flush implements http.Flusher. It does nothing, because Write sends each line once it is complete.
func (w *webSocketWriter) Flush() {}

func (w *webSocketWriter) Write(b []byte) (int, error) {
	n := len(b)
	for {
		line, rest, ended := bytes.Cut(b, []byte("\n"))
		w.line = append(w.line, line...)
		if !ended {
			return n, nil
		}
		if err := w.send(); err != nil {
			return 0, err
		}
		b = rest
	}
}

// send sends the buffered line, if there is one.
func (w *webSocketWriter) send() error {
	if len(w.line) == 0 {
		return nil
	}
	w.evictor.begin()
	defer w.evictor.end()
	line := w.line
	if len(line) <= maxShortBytes {
		w.line = line[:0]
		return w.conn.WriteMessage(websocket.TextMessage, line)
	}
	w.line = nil
	message, err := w.conn.NextWriter(websocket.TextMessage)
	if err != nil {
		return err
	}
	beginPiece := func(deadline time.Time) error {
		w.evictor.begin()
		return w.conn.SetWriteDeadline(deadline)
	}
	if _, err := writeLong(message, line, w.timeout, beginPiece); err != nil {
		return err
	}
	return message.Close()
}
