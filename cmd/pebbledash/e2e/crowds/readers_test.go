//go:build linux

package crowds

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

const (
	// maxReadBytesPerSecond bounds the answers that a crowd reads, as a link would.
	maxReadBytesPerSecond = 40e6
	// readStepBytes is the most that a client reads at once.
	readStepBytes = 16 << 10
	// slowBytesPerSecond is the rate of a slow reader.
	slowBytesPerSecond = 64 << 10
	// watchedKeys is the number of keys that the missed changes of watchers are spread over.
	watchedKeys = 20
)

// store writes the values that a crowd reads. It returns the revision of the first, or the next revision if there is none.
func (c crowd) store(ctx context.Context, kv pb.KVClient, values noise) (first int64, err error) {
	const (
		maxBatchBytes = 400_000
		maxBatchPuts  = 100
	)
	current, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(c.prefix)})
	if err != nil {
		return 0, err
	}
	keys := c.storedValues
	if c.kind == watchers {
		keys = watchedKeys
	}
	random := rand.New(rand.NewPCG(uint64(current.Header.Revision), 0))
	batchPuts := max(1, min(maxBatchBytes/c.valueBytes, maxBatchPuts, keys))
	for stored := 0; stored < c.storedValues; {
		batch := &pb.TxnRequest{}
		for ; stored < c.storedValues && len(batch.Success) < batchPuts; stored++ {
			put := &pb.PutRequest{Key: fmt.Appendf(nil, "%sstored/object-%d", c.prefix, stored%keys), Value: values.value(random, c.valueBytes)}
			batch.Success = append(batch.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		}
		if _, err := kv.Txn(ctx, batch); err != nil {
			return 0, err
		}
	}
	return current.Header.Revision + 1, nil
}

// A reader makes the calls of a crowd that reads. It uses plain HTTP, because a gRPC client would keep each whole
// message, and cannot read it slowly.
type reader struct {
	crowd    crowd
	recorder *recorder
	// link bounds the bytes that all clients read.
	link pacer
}

func (pop *population) startReaders(ctx context.Context, c crowd, id *identity, r *recorder, storedFrom int64) error {
	id.dialer.Control = useEthernetSizes
	transports := make([]*http.Transport, c.connections())
	for i := range transports {
		transports[i] = &http.Transport{
			DialContext: id.dialer.DialContext, TLSClientConfig: id.tls.Clone(), DisableCompression: true, MaxConnsPerHost: 1,
			HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}, Protocols: new(http.Protocols),
		}
		transports[i].Protocols.SetHTTP1(c.isJSON)
		transports[i].Protocols.SetHTTP2(!c.isJSON)
		transports[i].Protocols.SetUnencryptedHTTP2(!c.isJSON)
	}
	if _, _, err := c.encodeRead(storedFrom); err != nil {
		return err
	}
	rd := &reader{crowd: c, recorder: r}
	var calls pacer
	for client := range c.clients {
		connection := client % len(transports)
		read := func(ctx context.Context) string {
			// Watchers resume as far back as the compactions allow.
			path, body, err := c.encodeRead(max(storedFrom, pop.compactedRevision.Load()+1))
			if err == nil {
				err = rd.call(ctx, transports[connection], pop.endpoint(c, connection)+path, body)
			}
			return outcomeOf(err)
		}
		go pop.repeat(ctx, c, client, &calls, r, read, func() { sleep(ctx, retryPause/10) })
	}
	return nil
}

// useEthernetSizes keeps the buffers of a socket small. With the sizes of the loopback device, thousands of clients that
// read nothing would use up the kernel's memory for TCP, and slow down every connection of the machine.
func useEthernetSizes(_, _ string, conn syscall.RawConn) error {
	var segmentErr, bufferErr error
	err := conn.Control(func(fd uintptr) {
		segmentErr = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1460)
		bufferErr = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 64<<10)
	})
	return errors.Join(err, segmentErr, bufferErr)
}

// encodeRead returns the path and the body of a call. A watch begins at the given revision.
func (c crowd) encodeRead(revision int64) (path string, body []byte, err error) {
	key := []byte(c.prefix)
	end := []byte(clientv3.GetPrefixRangeEnd(c.prefix))
	var message proto.Message
	switch c.kind {
	case watchers:
		path = either(c.isJSON, "/v3/watch", pb.Watch_Watch_FullMethodName)
		create := &pb.WatchCreateRequest{Key: key, RangeEnd: end, StartRevision: revision, PrevKv: c.prevKV}
		message = &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}
	case listers:
		path = either(c.isJSON, "/v3/kv/range", either(c.isStreamed, "/etcdserverpb.KV/RangeStream", pb.KV_Range_FullMethodName))
		message = &pb.RangeRequest{Key: key, RangeEnd: end}
	default:
		path = pb.Maintenance_Snapshot_FullMethodName
		message = &pb.SnapshotRequest{}
	}
	if c.isJSON {
		body, err = protojson.Marshal(message)
		return path, body, err
	}
	body, err = proto.Marshal(message)
	return path, append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body))), body...), err
}

func (rd *reader) call(ctx context.Context, transport *http.Transport, url string, body []byte) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if !rd.crowd.isJSON {
		request.Header.Set("Content-Type", "application/grpc")
		request.Header.Set("Te", "trailers")
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		text, err := io.ReadAll(io.LimitReader(response.Body, 200))
		return cmp.Or(err, fmt.Errorf("status %d: %s", response.StatusCode, bytes.TrimSpace(text)))
	}
	if err := rd.discard(ctx, response.Body); err != nil {
		return err
	}
	if text := cmp.Or(response.Header.Get("Grpc-Message"), response.Trailer.Get("Grpc-Message")); text != "" {
		return errors.New(text)
	}
	return nil
}

// discard reads an answer at the crowd's pace. Even a client that reads nothing takes the first bytes, and so notices a refusal.
func (rd *reader) discard(ctx context.Context, answer io.Reader) error {
	buffer := make([]byte, readStepBytes)
	for {
		n, err := answer.Read(buffer)
		rd.recorder.addBytes(n)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		switch rd.crowd.pace {
		case readsNothing:
			<-ctx.Done()
		case readsSlowly:
			sleep(ctx, time.Duration(n)*time.Second/slowBytesPerSecond)
		case readsQuickly:
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		rd.link.pay(ctx, time.Duration(n)*time.Second/maxReadBytesPerSecond)
	}
}
