package transport

import (
	"bytes"
	"encoding/binary"
	"io"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/gzip" // Registers the compressor.
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
)

// encode encodes m, and compresses it if a compressor is given. It also returns the gRPC prefix of the message.
func (s *Server) encode(m any, by encoding.Compressor) (data mem.BufferSlice, prefix [messagePrefix]byte, err error) {
	data, err = s.cfg.Codec.Marshal(m)
	if err != nil {
		return nil, prefix, status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
	}
	if by != nil && data.Len() > 0 {
		packed, err := compress(data, by)
		data.Free()
		if err != nil {
			return nil, prefix, status.Errorf(codes.Internal, "grpc: error while compressing: %v", err)
		}
		data = packed
		prefix[0] = 1
	}
	n := data.Len()
	if uint64(n) > math.MaxUint32 {
		data.Free()
		return nil, prefix, status.Errorf(codes.ResourceExhausted, "grpc: message too large (%d bytes)", n)
	}
	binary.BigEndian.PutUint32(prefix[1:], uint32(n))
	return data, prefix, nil
}

func compress(data mem.BufferSlice, by encoding.Compressor) (mem.BufferSlice, error) {
	var out bytes.Buffer
	w, err := by.Compress(&out)
	if err != nil {
		return nil, err
	}
	for _, b := range data {
		if _, err := w.Write(b.ReadOnlyData()); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return mem.BufferSlice{mem.SliceBuffer(out.Bytes())}, nil
}

// decode decodes data into m, decompressing it first if necessary. The decoded message does not alias data.
func (s *Server) decode(r *request, compressed byte, data []byte, m any) error {
	switch compressed {
	case 0:
	case 1:
		if r.encoding == "" || r.encoding == encoding.Identity {
			return status.Error(codes.Internal, "grpc: compressed flag set with identity or empty encoding")
		}
		// Nothing counts the message until it is decoded, and it may be a thousand times as large as what has arrived.
		s.decompressing <- struct{}{}
		defer func() { <-s.decompressing }()
		var err error
		if data, err = decompress(data, encoding.GetCompressor(r.encoding), s.cfg.MaxMessageBytes); err != nil {
			return err
		}
	default:
		return status.Errorf(codes.Internal, "grpc: received unexpected payload format %d", compressed)
	}
	if err := s.cfg.Codec.Unmarshal(mem.BufferSlice{mem.SliceBuffer(data)}, m); err != nil {
		return status.Errorf(codes.Internal, "grpc: failed to unmarshal the received message: %v", err)
	}
	return nil
}

// decompress decompresses data. A small input can expand enormously, so a result longer than maxSize is an error.
func decompress(data []byte, by encoding.Compressor, maxSize int) ([]byte, error) {
	r, err := by.Decompress(bytes.NewReader(data))
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, int64(maxSize)+1))
	}
	if err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: failed to decompress the received message: %v", err)
	}
	if len(data) > maxSize {
		return nil, status.Errorf(codes.ResourceExhausted, "grpc: received message after decompression larger than max %d", maxSize)
	}
	return data, nil
}

// defaultCodec returns gRPC's protobuf codec.
func defaultCodec() encoding.CodecV2 { return encoding.GetCodecV2("proto") }
