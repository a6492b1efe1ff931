package replication

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Raft's messages travel as protobuf. This file saves both sides the copy of a large entry's data.

const (
	// minSharedBytes is the size from which an entry's data is not copied.
	minSharedBytes = 16 << 10
	// These are the numbers of Message.Entries and Entry.Data.
	entriesField = 7
	dataField    = 4
)

// encodeInParts encodes a message that has one large entry, as a prefix and that entry's own data. It returns nil for any
// other message.
func encodeInParts(msg *raftpb.Message) (prefix, data []byte) {
	entries := msg.GetEntries()
	if len(entries) != 1 || len(entries[0].GetData()) < minSharedBytes {
		return nil, nil
	}
	data = entries[0].GetData()
	entry := beginWithLast(entries[0], dataField, len(data))
	return append(beginWithLast(msg, entriesField, len(entry)+len(data)), entry...), data
}

// beginWithLast encodes m with the given field as its last, and leaves out that field's content of the given size.
func beginWithLast(m proto.Message, last protowire.Number, bytes int) []byte {
	others := m.ProtoReflect().New()
	for field, value := range m.ProtoReflect().Range {
		if field.Number() != last {
			others.Set(field, value)
		}
	}
	b, err := proto.Marshal(others.Interface())
	if err != nil {
		panic(err)
	}
	return protowire.AppendVarint(protowire.AppendTag(b, last, protowire.BytesType), uint64(bytes))
}

// Decode decodes a raft message. The result may share memory with payload, which must not be modified afterwards.
func Decode(payload []byte) (*raftpb.Message, error) {
	msg := new(raftpb.Message)
	if len(payload) >= minSharedBytes {
		entry := new(raftpb.Entry)
		encoded, ok := decodeBeforeLast(payload, entriesField, msg)
		if ok {
			entry.Data, ok = decodeBeforeLast(encoded, dataField, entry)
		}
		if ok {
			msg.Entries = append(msg.Entries, entry)
			return msg, nil
		}
	}
	return msg, proto.Unmarshal(payload, msg) // Unmarshal resets the message first.
}

// decodeBeforeLast reverses beginWithLast, and returns the last field's content. It returns false unless b ends with that
// field, and the field takes most of b. So the content keeps little other memory alive.
func decodeBeforeLast(b []byte, last protowire.Number, m proto.Message) (content []byte, ok bool) {
	for rest := b; len(rest) > len(b)/2; {
		field, kind, n := protowire.ConsumeField(rest)
		if n < 0 {
			break
		}
		if n == len(rest) && field == last && kind == protowire.BytesType {
			_, _, tagLen := protowire.ConsumeTag(rest)
			content, _ = protowire.ConsumeBytes(rest[tagLen:])
			return slices.Clip(content), proto.Unmarshal(b[:len(b)-n], m) == nil
		}
		rest = rest[n:]
	}
	return nil, false
}
