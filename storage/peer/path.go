package peer

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// path lists the members that a message passes, from its sender to its receiver. No member occurs twice.
type path []uint64

// maxPathMembers limits the length of a path, with both ends. A member that needs a longer one is unreachable.
const maxPathMembers = 8

var errBadPath = fmt.Errorf("%w: invalid path of members", ErrProtocol)

func (p path) sender() uint64   { return p[0] }
func (p path) receiver() uint64 { return p[len(p)-1] }

func (p path) append(b []byte) []byte {
	b = append(b, byte(len(p)))
	for _, id := range p {
		b = binary.BigEndian.AppendUint64(b, id)
	}
	return b
}

// wrap returns a copy of the payload that begins with the path.
func (p path) wrap(payload []byte) []byte {
	return append(p.append(make([]byte, 0, 1+8*len(p)+len(payload))), payload...)
}

// cutPath decodes the path at the start of b.
func cutPath(b []byte) (p path, rest []byte, err error) {
	if len(b) == 0 || b[0] < 2 || b[0] > maxPathMembers || len(b) < 1+8*int(b[0]) {
		return nil, nil, errBadPath
	}
	p = make(path, b[0])
	rest = b[1:]
	for i := range p {
		p[i], rest = binary.BigEndian.Uint64(rest), rest[8:]
		if p[i] == 0 || slices.Contains(p[:i], p[i]) {
			return nil, nil, errBadPath
		}
	}
	return p, rest, nil
}

// pulse is the periodic message from which a member learns which links work.
type pulse struct {
	// hearsReceiver is set if the receiver's pulses arrive at the sender.
	hearsReceiver bool
	// paths holds the sender's path to each member that it reaches.
	paths []path
}

func (p pulse) encode() []byte {
	b := []byte{0}
	if p.hearsReceiver {
		b[0] = 1
	}
	for _, path := range p.paths {
		b = path.append(b)
	}
	return b
}

func decodePulse(sender uint64, b []byte) (pulse, error) {
	if len(b) == 0 || b[0] > 1 {
		return pulse{}, fmt.Errorf("%w: invalid pulse", ErrProtocol)
	}
	p := pulse{hearsReceiver: b[0] == 1}
	for b = b[1:]; len(b) > 0; {
		path, rest, err := cutPath(b)
		if err != nil || path.sender() != sender || len(p.paths) == maxPeers {
			return pulse{}, errBadPath
		}
		p.paths = append(p.paths, path)
		b = rest
	}
	return p, nil
}
