package transport

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"

	"google.golang.org/grpc/encoding/gzip"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

// A short request can take much memory once it is decoded, because it is compressed or has many parts. Such a request waits
// for that memory before it is decoded, on a goroutine of its own.

// goroutineBytes estimates the memory of a call that waits on its own goroutine, without its request.
const goroutineBytes = 8 << 10

// flowOf returns the flow of a request from its beginning, which includes the prefix.
func (s *Call) flowOf(received []byte) uint64 {
	flowOf := s.conn.server.cfg.FlowOf
	if flowOf == nil {
		return 0
	}
	start := received[messagePrefix:]
	if received[0] != 0 {
		packed := bytes.NewReader(start)
		start = nil
		if s.compressor != nil {
			if r, err := s.compressor.Decompress(packed); err == nil {
				start, _ = io.ReadAll(io.LimitReader(r, minPeekBytes)) // The rest might not have arrived.
			}
		}
	}
	return flowOf(s.Method(), start)
}

// expandedBytes estimates the memory of a unary request once it is decoded. It returns 0 if that changes little.
func (s *Call) expandedBytes() int {
	cfg := &s.conn.server.cfg
	message := s.body[messagePrefix:]
	const gzipSizeBytes = 4
	size := 0
	switch {
	case cfg.Memory == nil:
	case s.body[0] == 0 && cfg.DecodedBytes != nil:
		if size = cfg.DecodedBytes(s.Method(), message); size <= 2*len(message) {
			return 0
		}
	case s.body[0] != 0 && s.request.encoding == gzip.Name && len(message) >= gzipSizeBytes:
		// If the client lies about the size, the request is counted after decoding, and may be refused then.
		stated := binary.LittleEndian.Uint32(message[len(message)-gzipSizeBytes:])
		size = len(message) + int(min(uint64(stated), uint64(cfg.MaxMessageBytes)))
	}
	if size <= minMaxFrame {
		return 0
	}
	return size
}

// awaitExpansion waits until there is memory to decode a unary request.
func (s *Call) awaitExpansion() error {
	size := s.expandedBytes()
	if size == 0 {
		return nil
	}
	c := s.conn
	cfg := &c.server.cfg
	upload := TakeUpload(s.Context(), size)
	if upload == nil {
		upload = new(memory.Upload)
	}
	bounded, cancel := context.WithTimeout(s.Context(), cfg.WriteTimeout)
	defer cancel()
	if upload.Await(bounded, cfg.Memory, c.flow, s.flowOf(s.body), size, len(s.body)+goroutineBytes) != nil {
		return cfg.ErrNoMemory
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.requestClaim = upload
	return nil
}
