package peer

import (
	"encoding/binary"
	"fmt"
)

// version and oldestVersion are the newest and the oldest supported version of the protocol.
const (
	version       = 4
	oldestVersion = 3
)

// wrongClusterRemedy tells the operator how to fix a cluster ID mismatch. Both members log it, because either may be
// misconfigured.
const wrongClusterRemedy = "check the volumes of both members, and their --initial-cluster, --initial-cluster-token and " +
	"--initial-cluster-state; a member follows these flags only until it has data"

// hello is the dialing side's first message.
type hello struct {
	newest, oldest    byte
	cluster, from, to uint64
	// firstState describes the data that the sender's cluster started with, such as a restored backup. It is optional.
	firstState string
}

const (
	helloBytes   = 2 + 3*8
	welcomeBytes = 2 + 2*8
)

func (h hello) encode() []byte {
	b := make([]byte, 0, helloBytes)
	b = append(b, h.newest, h.oldest)
	b = binary.BigEndian.AppendUint64(b, h.cluster)
	b = binary.BigEndian.AppendUint64(b, h.from)
	b = binary.BigEndian.AppendUint64(b, h.to)
	if h.firstState == "" {
		return b
	}
	return append(binary.BigEndian.AppendUint16(b, uint16(len(h.firstState))), h.firstState...)
}

func decodeHello(b []byte) (hello, error) {
	// Refuse a handshake message that is too short, but accept extra bytes: a newer version may have appended fields.
	if len(b) < helloBytes {
		return hello{}, fmt.Errorf("%w: the handshake message is too short (%d bytes)", ErrProtocol, len(b))
	}
	var firstState string
	if rest := b[helloBytes:]; len(rest) >= 2 && int(binary.BigEndian.Uint16(rest)) <= len(rest)-2 {
		firstState = string(rest[2:][:binary.BigEndian.Uint16(rest)])
	}
	return hello{
		firstState: firstState,
		newest:     b[0],
		oldest:     b[1],
		cluster:    binary.BigEndian.Uint64(b[2:]),
		from:       binary.BigEndian.Uint64(b[10:]),
		to:         binary.BigEndian.Uint64(b[18:]),
	}, nil
}

// check returns the reason to refuse the handshake message h, or nil.
func (h hello) check(cluster, member uint64) *failure {
	refuse := func(class byte, format string, args ...any) *failure {
		return &failure{class: class, message: fmt.Sprintf(format, args...)}
	}
	switch {
	case h.newest < oldestVersion:
		return new(failureOf(ErrOldRelease))
	case h.oldest > version:
		return refuse(classVersion, "incompatible peer protocol versions: the receiving member supports %d to %d, but "+
			"the connecting member supports %d to %d",
			oldestVersion, version, h.oldest, h.newest)
	case h.cluster != cluster:
		return refuse(classCluster, "expected cluster %x, but member %s belongs to %x; "+wrongClusterRemedy,
			h.cluster, formatID(member), cluster)
	case h.to != member:
		return refuse(classMember, "found member %s, expected %s", formatID(member), formatID(h.to))
	case h.from == 0 || h.from == member:
		return refuse(classMember, "invalid sender ID %s", formatID(h.from))
	default:
		return nil
	}
}

// welcome returns the answer to an accepted handshake message.
func (h hello) welcome() []byte {
	b := make([]byte, 0, welcomeBytes)
	b = append(b, classNone, min(version, h.newest))
	b = binary.BigEndian.AppendUint64(b, h.cluster)
	return binary.BigEndian.AppendUint64(b, h.to)
}

// handshake sends h as the stream's first message, and checks the answer. It returns the stream's protocol version.
func (h hello) handshake(s stream) (byte, error) {
	if err := s.SendMsg(outgoing(h.encode())); err != nil {
		return 0, err
	}
	var m message
	if err := s.RecvMsg(&m); err != nil {
		return 0, err
	}
	answer := m.take()
	if err := h.checkAnswer(answer); err != nil {
		return 0, err
	}
	return answer[1], nil
}

// checkAnswer returns an error if the other side refused the handshake, or is not the expected member.
func (h hello) checkAnswer(b []byte) error {
	b, err := decodeAnswer(b)
	if err != nil {
		return &refusedError{err}
	}
	if len(b) < welcomeBytes-1 {
		return fmt.Errorf("%w: the handshake response is too short (%d bytes)", ErrProtocol, len(b))
	}
	cluster := binary.BigEndian.Uint64(b[1:])
	member := binary.BigEndian.Uint64(b[9:])
	switch {
	case b[0] < oldestVersion || b[0] > version:
		return fmt.Errorf("%w: the other member chose protocol version %d, which this member does not support", ErrVersionMismatch, b[0])
	case cluster != h.cluster:
		return &refusedError{fmt.Errorf("%w: found cluster %x, expected %x", ErrClusterMismatch, cluster, h.cluster)}
	case member != h.to:
		return fmt.Errorf("%w: found member %s, expected %s", ErrMemberMismatch, formatID(member), formatID(h.to))
	}
	return nil
}

// refusedError is the other side's reason for refusing a connection.
type refusedError struct{ error }

func (e *refusedError) Unwrap() error { return e.error }
