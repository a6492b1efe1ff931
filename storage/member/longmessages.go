package member

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A raft message may be longer than what members send each other at once: the first version
// has logged entries of any length, and a replica that lacks one has to get it. Such a message has a
// connection of its own, as a snapshot has, so that nothing waits behind it. Members of the
// first version do not take it.

// maxLongMessage bounds such a message: protobuf has no longer ones.
const maxLongMessage = math.MaxInt32

// longMessages are those that are on their way.
type longMessages struct {
	mu sync.Mutex // guards the field below; nothing is taken after it
	to map[longMessage]bool
}

// longMessage is one to a replica. Raft sends it again until it is answered.
type longMessage struct {
	group mvcc.GroupID
	to    uint64
}

func (l *longMessages) begin(m longMessage) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.to[m] {
		return false
	}
	if l.to == nil {
		l.to = map[longMessage]bool{}
	}
	l.to[m] = true
	return true
}

func (l *longMessages) end(m longMessage) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.to, m)
}

// sendLong sends a message, of which payload is the encoding, unless the one before is still on
// its way.
func (rt *raftTransport) sendLong(g mvcc.GroupID, msg *raftpb.Message, payload []byte) {
	this := longMessage{g, msg.GetTo()}
	if !rt.longMessages.begin(this) {
		return
	}
	rt.run(func(ctx context.Context) {
		defer rt.longMessages.end(this)
		log := rt.cfg.Logger.With("group", rt.backend.replicas[g-mvcc.CoreGroup].name, "to", FormatID(this.to), "bytes", len(payload))
		log.Info("a raft message is too long to be sent with others, and is sent by itself")
		header, err := proto.Marshal(&raftpb.Message{Type: msg.Type, To: msg.To})
		if err != nil {
			panic(err)
		}
		rest := payload
		err = rt.network.peers.SendSnapshot(ctx, this.to, append(binary.BigEndian.AppendUint16(nil, uint16(g)), header...), func() ([]byte, error) {
			if len(rest) == 0 {
				return nil, io.EOF
			}
			chunk := rest[:min(len(rest), snapshotChunk)]
			rest = rest[len(chunk):]
			return chunk, nil
		})
		if err != nil && ctx.Err() == nil {
			log.Warn("a long raft message was not taken; it is sent again", "error", err)
		}
	})
}

// receiveLong takes a message for the group at a place.
func (rt *raftTransport) receiveLong(place int, next func() ([]byte, error)) error {
	var payload []byte
	for {
		chunk, err := next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return err
		}
		if len(payload)+len(chunk) > maxLongMessage {
			return fmt.Errorf("member: a raft message of more than %d bytes", maxLongMessage)
		}
		payload = append(payload, chunk...)
	}
	msg := &raftpb.Message{}
	if err := proto.Unmarshal(payload, msg); err != nil || msg.GetTo() != rt.id.MemberID {
		return errors.New("member: bad raft message")
	}
	rt.backend.replicas[place].Step(msg)
	return nil
}
