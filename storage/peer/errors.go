package peer

import (
	"errors"
	"fmt"
)

var (
	// ErrNotSent means that a call or a snapshot has not reached the other member, and never will.
	ErrNotSent = errors.New("peer: the request was not sent")
	// ErrUnknown means that a call may have been sent, and might take effect.
	ErrUnknown = errors.New("peer: the call may have been sent, and its outcome is unknown")
	// ErrBusy means that too many calls or bytes are in flight. The call was not handled.
	ErrBusy = errors.New("peer: too many calls or bytes are in flight")
	// ErrClusterMismatch means that the other side belongs to another cluster.
	ErrClusterMismatch = errors.New("peer: the member belongs to another cluster")
	// ErrMemberMismatch means that the member that answers at a URL is not the expected one.
	ErrMemberMismatch = errors.New("peer: the wrong member answers at this URL")
	// ErrVersionMismatch means that two members have no protocol version in common.
	ErrVersionMismatch = errors.New("peer: no common protocol version")
	// ErrProtocol means that the other side has violated the protocol.
	ErrProtocol = errors.New("peer: protocol violation")

	errFull   = errors.New("peer: the send queue is full")
	errClosed = errors.New("peer: the connection is closed")
)

// RemoteError is an error that the Handler of the other side returned. A Handler sets the code by
// returning a *RemoteError; any other error arrives with code 0.
type RemoteError struct {
	Code    byte
	Message string
}

func (e *RemoteError) Error() string { return fmt.Sprintf("%s (code %d)", e.Message, e.Code) }

// These numbers identify the class of an error on the wire. They are part of the protocol, and should not be changed.
const (
	classNone    = 0
	classRemote  = 1
	classBusy    = 2
	classUnknown = 3
	classCluster = 4
	classMember  = 5
	classVersion = 6
	classNotSent = 7
)

// maxErrorTextBytes limits the text of an error on the wire.
const maxErrorTextBytes = 4 << 10

// failure is the wire form of an error.
type failure struct {
	class, code byte
	message     string
}

// failureOf converts a Handler's error to its wire form.
func failureOf(err error) failure {
	if relayed, ok := errors.AsType[relayError](err); ok {
		return relayed.failure
	}
	var remote *RemoteError
	f := failure{class: classRemote}
	switch {
	case errors.As(err, &remote):
		f.code = remote.Code
		f.message = remote.Message
	case errors.Is(err, ErrOldRelease):
		f.class = classVersion
		f.message = err.Error()
	case errors.Is(err, ErrBusy):
		f.class = classBusy
	default:
		f.message = err.Error()
	}
	f.message = f.message[:min(len(f.message), maxErrorTextBytes)]
	return f
}

// err converts a received failure to an error.
func (f failure) err() error {
	switch f.class {
	case classRemote:
		return &RemoteError{Code: f.code, Message: f.message}
	case classBusy:
		return ErrBusy
	case classUnknown:
		return fmt.Errorf("%w: %s", ErrUnknown, f.message)
	case classNotSent:
		return fmt.Errorf("%w: %s", ErrNotSent, f.message)
	case classCluster:
		return fmt.Errorf("%w: %s", ErrClusterMismatch, f.message)
	case classMember:
		return fmt.Errorf("%w: %s", ErrMemberMismatch, f.message)
	case classVersion:
		return fmt.Errorf("%w: %s", ErrVersionMismatch, f.message)
	default:
		return fmt.Errorf("%w: the other member sent an error of unknown type %d", ErrProtocol, f.class)
	}
}

// record converts f to an error reply for the call with the given ID.
func (f failure) record(id uint64) record {
	return record{kind: recordFailure, id: id, method: f.class, code: f.code, payload: []byte(f.message)}
}

// encode returns f in the format that decodeAnswer reads.
func (f failure) encode() []byte {
	return append([]byte{f.class, f.code}, f.message...)
}

// decodeAnswer returns the payload or the error that b encodes. See doc.go for the format of an answer.
func decodeAnswer(b []byte) ([]byte, error) {
	if len(b) > 0 && b[0] == classNone {
		return b[1:], nil
	}
	if len(b) < 2 {
		return nil, fmt.Errorf("%w: an answer of %d bytes is too short", ErrProtocol, len(b))
	}
	return nil, failure{class: b[0], code: b[1], message: string(b[2:])}.err()
}
