//go:build linux

package overload

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A request is sent with plain HTTP, because a gRPC client would keep the whole answer, and cannot read it slowly.
type request struct {
	name string
	// path is a gRPC method, or a path of the JSON API.
	path    string
	message proto.Message
	// isTooLarge is set if the member must refuse the request even when it is alone.
	isTooLarge bool
	// enoughBytes, if not 0, is where a lone client stops reading.
	enoughBytes  int64
	isCompressed bool
}

func (r *request) isJSON() bool { return strings.HasPrefix(r.path, "/v3/") }

func (r *request) encode() ([]byte, error) {
	if r.isJSON() {
		return protojson.Marshal(r.message)
	}
	b, err := proto.Marshal(r.message)
	prefix := []byte{0}
	if r.isCompressed && err == nil {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		_, _ = w.Write(b) // Close reports the error.
		err = w.Close()
		b = packed.Bytes()
		prefix[0] = 1
	}
	return append(binary.BigEndian.AppendUint32(prefix, uint32(len(b))), b...), err
}

// send sends the encoded request on a new connection, and discards the answer. It pauses after each 64 KiB.
func (r *request) send(ctx context.Context, url string, body []byte, pause time.Duration) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+r.path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	transport := &http.Transport{HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 256 << 10}}
	defer transport.CloseIdleConnections()
	if !r.isJSON() {
		transport.Protocols = new(http.Protocols)
		transport.Protocols.SetUnencryptedHTTP2(true)
		req.Header.Set("Content-Type", "application/grpc")
		req.Header.Set("Te", "trailers")
	}
	if r.isCompressed {
		req.Header.Set("Grpc-Encoding", "gzip")
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		text, err := io.ReadAll(resp.Body)
		return cmp.Or(err, errors.New(string(text)))
	}
	const stepBytes = 64 << 10
	for read := int64(0); r.enoughBytes == 0 || read < r.enoughBytes; read += stepBytes {
		if _, err := io.CopyN(io.Discard, resp.Body, stepBytes); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		select {
		case <-clock.Real{}.After(pause):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if text := cmp.Or(resp.Header.Get("Grpc-Message"), resp.Trailer.Get("Grpc-Message")); text != "" {
		return errors.New(text)
	}
	return nil
}
