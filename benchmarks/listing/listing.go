package listing

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pebbledash/pebbledash/benchmarks/raw"
)

// Method is a way to list.
type Method string

// The ways to list a prefix.
const (
	Pages  Method = "pages"
	Stream Method = "stream"
)

// Result describes a finished list.
type Result struct {
	Keys int
	// Revision is the revision in the first header.
	Revision int64
}

// The protobuf field numbers of responses; see rpc.proto.
const (
	rangeHeader    = 1
	rangeKvs       = 2
	rangeMore      = 3
	headerRevision = 3
	kvKey          = 1
	chunkResponse  = 1
)

// Request lists the keys of a request, whose limit is the size of a page. It modifies the request.
func Request(ctx context.Context, conn *grpc.ClientConn, method Method, request *pb.RangeRequest) (Result, error) {
	var r Result
	answer := func(data []byte) (chunk, error) {
		c, err := parse(data)
		r.Keys += c.keys
		r.Revision = cmp.Or(r.Revision, c.revision)
		return c, err
	}
	var err error
	switch method {
	case Pages:
		err = pages(ctx, conn, request, answer)
	case Stream:
		err = stream(ctx, conn, request, answer)
	default:
		return r, fmt.Errorf("unknown list method %q", method)
	}
	return r, err
}

// chunk holds the few fields that this package decodes from a response.
type chunk struct {
	keys     int
	last     []byte
	revision int64
	more     bool
}

func parse(data []byte) (chunk, error) {
	var c chunk
	var last []byte
	err := raw.Fields(data, func(number protowire.Number, value []byte, varint uint64) {
		switch number {
		case rangeHeader:
			c.revision = raw.Varint(value, headerRevision)
		case rangeKvs:
			c.keys++
			last = value
		case rangeMore:
			c.more = varint != 0
		default:
		}
	})
	c.last = raw.Bytes(last, kvKey)
	return c, err
}

// pages reads all pages, at the revision of the first page.
func pages(ctx context.Context, conn *grpc.ClientConn, request *pb.RangeRequest, answer func([]byte) (chunk, error)) error {
	for data := []byte(nil); ; {
		var m raw.Message
		err := conn.Invoke(ctx, pb.KV_Range_FullMethodName, request, &m, raw.Option(), grpc.MaxCallRecvMsgSize(math.MaxInt32))
		if err != nil {
			return err
		}
		data = m.TakeInto(data)
		c, err := answer(data)
		if err != nil || !c.more {
			return err
		}
		if c.last == nil {
			return errors.New("the server returned an empty page with More=true")
		}
		if request.Revision == 0 {
			request.Revision = c.revision
		}
		request.Key = append(bytes.Clone(c.last), 0)
	}
}

func stream(ctx context.Context, conn *grpc.ClientConn, request *pb.RangeRequest, answer func([]byte) (chunk, error)) error {
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, pb.KV_RangeStream_FullMethodName,
		raw.Option(), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return err
	}
	if err := errors.Join(s.SendMsg(request), s.CloseSend()); err != nil {
		return err
	}
	for data := []byte(nil); ; {
		var m raw.Message
		if err := s.RecvMsg(&m); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		data = m.TakeInto(data)
		if _, err := answer(raw.Bytes(data, chunkResponse)); err != nil {
			return err
		}
	}
}
