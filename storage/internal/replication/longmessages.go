package replication

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// This file sends "long messages": raft messages that exceed the transport's size limit. They are rare, because large
// entries are split into pieces. But a log written by Pebbledash's first release may contain unsplit entries.
//
// Each long message gets its own connection, so that it does not delay other messages.

// maxLongMessageBytes limits the size of a raft message. Protobuf supports nothing larger.
const maxLongMessageBytes = math.MaxInt32

// longMessage identifies an oversized raft message by its destination. sendLong uses it to drop duplicates, because
// raft may resend a message that is still being sent.
type longMessage struct {
	group mvcc.GroupID
	to    uint64
}

// sendLong sends a long message, unless another one is still being sent to the same replica. The payload is the encoded
// form of msg.
func (rt *Transport) sendLong(g mvcc.GroupID, msg *raftpb.Message, payload []byte) {
	key := longMessage{g, msg.GetTo()}
	if _, busy := rt.longMessages.LoadOrStore(key, true); busy {
		return
	}
	rt.env.Run(func(ctx context.Context) {
		defer rt.longMessages.Delete(key)
		log := rt.env.Logger.With("group", rt.replicas.All[g-mvcc.CoreGroup].Name, "to", identity.FormatID(key.to), "bytes", len(payload))
		log.Info("sending a large raft message over a separate connection")
		header, err := proto.Marshal(&raftpb.Message{Type: msg.Type, To: msg.To})
		if err != nil {
			panic(err)
		}
		rest := payload
		err = rt.network.Peers().SendSnapshot(ctx, key.to, append(binary.BigEndian.AppendUint16(nil, uint16(g)), header...), func() ([]byte, error) {
			if len(rest) == 0 {
				return nil, io.EOF
			}
			chunk := rest[:min(len(rest), snapshotChunkBytes)]
			rest = rest[len(chunk):]
			return chunk, nil
		})
		if err != nil && ctx.Err() == nil {
			log.Warn("could not send a large raft message; retrying", "error", err)
		}
	})
}

// receiveLong reads an oversized raft message in chunks, and passes it to the replica with the given index.
func (rt *Transport) receiveLong(index int, next func() ([]byte, error)) error {
	var payload []byte
	for {
		chunk, err := next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		if len(payload)+len(chunk) > maxLongMessageBytes {
			return fmt.Errorf("member: raft message exceeds the limit of %d bytes", maxLongMessageBytes)
		}
		payload = append(payload, chunk...)
	}
	msg := &raftpb.Message{}
	if err := proto.Unmarshal(payload, msg); err != nil {
		return fmt.Errorf("member: cannot decode a raft message: %w", err)
	}
	if msg.GetTo() != rt.env.ID.MemberID {
		return fmt.Errorf("member: received a raft message addressed to another member (%s)", identity.FormatID(msg.GetTo()))
	}
	rt.replicas.All[index].Step(msg)
	return nil
}
