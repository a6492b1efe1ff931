package transport

import (
	"encoding/binary"
	"fmt"
)

// This file defines the frames of HTTP/2 (RFC 9113, sections 4 and 6).

// preface is the first thing that a client sends.
const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

// frameHeaderLen is the size of a frame's header.
const frameHeaderLen = 9

// The types of frames.
const (
	frameData byte = iota
	frameHeaders
	framePriority
	frameReset
	frameSettings
	framePushPromise
	framePing
	frameGoAway
	frameWindowUpdate
	frameContinuation
)

// The flags of frames.
const (
	flagEndStream  = 0x1
	flagAck        = 0x1
	flagEndHeaders = 0x4
	flagPadded     = 0x8
	flagPriority   = 0x20
)

// The identifiers of the parameters in a SETTINGS frame.
const (
	settingTableSize     = 0x1
	settingEnablePush    = 0x2
	settingMaxStreams    = 0x3
	settingInitialWindow = 0x4
	settingMaxFrame      = 0x5
	settingMaxHeaderList = 0x6
)

const (
	// maxWindow is the largest valid window.
	maxWindow = 1<<31 - 1
	// defaultWindow is the initial size of an HTTP/2 flow-control window, in bytes.
	defaultWindow = 1<<16 - 1
	maxStreamID   = 1<<31 - 1
	// HTTP/2 requires SETTINGS_MAX_FRAME_SIZE to lie between these two values.
	minMaxFrame = 1 << 14
	maxMaxFrame = 1<<24 - 1
)

// errorCode is the error code of RST_STREAM and GOAWAY (RFC 9113, section 7).
type errorCode uint32

// These are the error codes that this server sends.
const (
	codeNone            errorCode = 0x0
	codeProtocol        errorCode = 0x1
	codeInternal        errorCode = 0x2
	codeFlowControl     errorCode = 0x3
	codeClosed          errorCode = 0x5
	codeFrameSize       errorCode = 0x6
	codeRefused         errorCode = 0x7
	codeCancel          errorCode = 0x8
	codeCompression     errorCode = 0x9
	codeEnhanceYourCalm errorCode = 0xb
)

// connError is a connection error. Its code and reason are sent in GOAWAY.
type connError struct {
	code   errorCode
	reason string
}

func (e *connError) Error() string {
	return fmt.Sprintf("transport: the client broke the protocol (code %d): %s", e.code, e.reason)
}

// These protocol violations end a connection.
var (
	errPreface      = &connError{codeProtocol, "the connection does not begin with HTTP/2's preface"}
	errNoSettings   = &connError{codeProtocol, "the first frame is not SETTINGS"}
	errFrameSize    = &connError{codeFrameSize, "invalid frame length"}
	errStreamZero   = &connError{codeProtocol, "invalid stream ID for the frame type"}
	errIdleStream   = &connError{codeProtocol, "frame on an idle stream"}
	errEvenStream   = &connError{codeProtocol, "the client opened a stream with an even number"}
	errClosedStream = &connError{codeClosed, "frame on a closed stream"}
	errPadding      = &connError{codeProtocol, "padding exceeds the frame"}
	errContinuation = &connError{codeProtocol, "missing or unexpected CONTINUATION frame"}
	errPush         = &connError{codeProtocol, "a client must not push"}
	errSetting      = &connError{codeProtocol, "invalid value of a setting"}
	errDependency   = &connError{codeProtocol, "a stream depends on itself"}
	errWindow       = &connError{codeFlowControl, "the flow control window exceeds the maximum size"}
	errWindowZero   = &connError{codeProtocol, "WINDOW_UPDATE of zero"}
	errHeaderBlock  = &connError{codeCompression, "a header block cannot be decoded"}
	errHeaderSize   = &connError{codeEnhanceYourCalm, "a header block is too large"}
	errIdleFrames   = &connError{codeEnhanceYourCalm, "too many consecutive frames that do not advance any request"}
	errPings        = &connError{codeEnhanceYourCalm, "too_many_pings"} // grpc-go's clients look for this text
)

// appendFrame appends the header of a frame whose payload has the given length.
func appendFrame(b []byte, length int, kind, flags byte, stream uint32) []byte {
	return append(b, byte(length>>16), byte(length>>8), byte(length), kind, flags,
		byte(stream>>24), byte(stream>>16), byte(stream>>8), byte(stream))
}

// setLength sets the length field of the frame that occupies b[at:].
func setLength(b []byte, at int) {
	n := len(b) - at - frameHeaderLen
	b[at] = byte(n >> 16)
	b[at+1] = byte(n >> 8)
	b[at+2] = byte(n)
}

func appendReset(b []byte, stream uint32, code errorCode) []byte {
	return binary.BigEndian.AppendUint32(appendFrame(b, 4, frameReset, 0, stream), uint32(code))
}

func appendWindowUpdate(b []byte, stream uint32, n int) []byte {
	return binary.BigEndian.AppendUint32(appendFrame(b, 4, frameWindowUpdate, 0, stream), uint32(n))
}

func appendPing(b []byte, flags byte, data []byte) []byte {
	return append(appendFrame(b, 8, framePing, flags, 0), data[:8]...)
}

func appendGoAway(b []byte, last uint32, code errorCode, reason string) []byte {
	b = appendFrame(b, 8+len(reason), frameGoAway, 0, 0)
	b = binary.BigEndian.AppendUint32(b, last)
	b = binary.BigEndian.AppendUint32(b, uint32(code))
	return append(b, reason...)
}

func appendSetting(b []byte, id uint16, value uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(b, id), value)
}

// unpad returns a payload without its padding.
func unpad(flags byte, p []byte) ([]byte, error) {
	if flags&flagPadded == 0 {
		return p, nil
	}
	if len(p) == 0 || int(p[0]) >= len(p) {
		return nil, errPadding
	}
	return p[1 : len(p)-int(p[0])], nil
}
