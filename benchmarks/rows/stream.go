package rows

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

// A receiver reads the next answer of a call, or drops it if answer is nil. It returns io.EOF after the last one.
type receiver func(answer proto.Message) error

// drain sends one request, and drops all answers.
func (s *Session) drain(ctx context.Context, request proto.Message) error {
	receive, err := s.send(ctx, request)
	for err == nil {
		err = receive(nil)
	}
	return ignoreEOF(err)
}

// ask sends one request, and reads the first answer.
func (s *Session) ask(ctx context.Context, request, answer proto.Message) error {
	receive, err := s.send(ctx, request)
	if err != nil {
		return err
	}
	return receive(answer)
}

// send begins a call of the row's method with one request. The call lasts until ctx ends.
func (s *Session) send(ctx context.Context, request proto.Message) (receiver, error) {
	if s.IsJSON {
		return s.sendJSON(ctx, request)
	}
	stream, err := s.newStream(ctx)
	if err != nil {
		return nil, err
	}
	// After io.EOF, the next answer has the call's error.
	if err := ignoreEOF(stream.SendMsg(request)); err != nil {
		return nil, err
	}
	return receiverOf(stream), stream.CloseSend()
}

// newStream begins a gRPC call of the row's method.
func (s *Session) newStream(ctx context.Context) (grpc.ClientStream, error) {
	m := s.Row.Method
	desc := &grpc.StreamDesc{ClientStreams: m.IsStreamingClient(), ServerStreams: m.IsStreamingServer()}
	return s.Conn.NewStream(s.withToken(ctx), desc, fullName(m), raw.Option())
}

func receiverOf(stream grpc.ClientStream) receiver {
	return func(answer proto.Message) error {
		if answer != nil {
			return stream.RecvMsg(answer)
		}
		var dropped raw.Message
		defer dropped.Free()
		return stream.RecvMsg(&dropped)
	}
}

func (s *Session) withToken(ctx context.Context) context.Context {
	if s.token == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "token", s.token)
}

type encodedRequest struct {
	request proto.Message
	text    func() ([]byte, error)
}

// encodeJSON encodes a repeated request only once. Otherwise a crowd would need the processors for itself.
func (r *Row) encodeJSON(request proto.Message) ([]byte, error) {
	last := r.lastJSON.Load()
	if last == nil || last.request != request {
		last = &encodedRequest{request, sync.OnceValues(func() ([]byte, error) { return protojson.Marshal(request) })}
		r.lastJSON.Store(last)
	}
	return last.text()
}

func (s *Session) sendJSON(ctx context.Context, request proto.Message) (receiver, error) {
	text, err := s.Row.encodeJSON(request)
	if err != nil {
		return nil, err
	}
	body, err := s.fetch(ctx, http.MethodPost, s.URL+jsonPath(s.Row.Method), text)
	if err != nil {
		return nil, err
	}
	lines := bufio.NewReader(body)
	return func(answer proto.Message) error {
		const errorStart = `{"error"`
		start, err := lines.Peek(len(errorStart))
		if len(start) == 0 {
			return err
		}
		if answer == nil && string(start) != errorStart {
			return dropLine(lines)
		}
		line, err := lines.ReadBytes('\n')
		if ignoreEOF(err) != nil {
			return err
		}
		if s.Row.Method.IsStreamingServer() || answer == nil {
			var wrapped struct {
				Result json.RawMessage `json:"result"`
			}
			if json.Unmarshal(line, &wrapped) != nil || wrapped.Result == nil {
				return fmt.Errorf("the stream has failed: %.200s", line)
			}
			line = wrapped.Result
		}
		if !s.Row.Method.IsStreamingServer() {
			_, _ = lines.Peek(1) // The connection is reused only if the end of the body was seen.
		}
		return protojson.Unmarshal(line, answer)
	}, nil
}

func dropLine(lines *bufio.Reader) error {
	for {
		if _, err := lines.ReadSlice('\n'); !errors.Is(err, bufio.ErrBufferFull) {
			return ignoreEOF(err)
		}
	}
}

// getPage reads the row's page. Of a watch it reads the first event.
func (s *Session) getPage(ctx context.Context) error {
	url := s.URL
	if s.Row.IsOwn {
		url = s.OperatorsURL
	}
	url += strings.ReplaceAll(s.Row.Page, "$REVISION", strconv.FormatInt(s.Store.Revision, 10))
	body, err := s.fetch(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	if s.Row.Waits {
		defer s.hold(ctx)
		return dropLine(bufio.NewReader(body))
	}
	_, err = io.Copy(io.Discard, body)
	return err
}

// fetch returns the body of a successful HTTP request. The body is closed when ctx ends.
func (s *Session) fetch(ctx context.Context, method, url string, body []byte) (io.Reader, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if s.token != "" {
		request.Header.Set("Authorization", s.token)
	}
	response, err := s.HTTP.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = response.Body.Close() })
	if response.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(io.LimitReader(response.Body, 300))
		return nil, fmt.Errorf("status %d: %s", response.StatusCode, bytes.Join(bytes.Fields(text), []byte(" ")))
	}
	return response.Body, nil
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
