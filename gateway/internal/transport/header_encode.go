package transport

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// encoder encodes the header blocks of answers. Blocks must be sent in the order in which they were encoded.
//
// The encoder adds just two entries to the HPACK dynamic table: the content type and the OK status. So it remembers
// their positions instead of keeping a full table.
type encoder struct {
	// tableLen counts the entries that the encoder has inserted into the client's HPACK dynamic table.
	tableLen int
	// typeAt and okAt are the table positions of the content type and the OK status, or 0 until they are inserted.
	// Positions count from 1, in order of insertion.
	typeAt, okAt int
	// literalsOnly turns off the HPACK dynamic table. It is set if the client asks for less than the default table
	// size.
	literalsOnly bool
	// announceSize is set if the next header block must tell the client that the HPACK dynamic table has size zero.
	announceSize bool
}

// setTableSize applies the client's SETTINGS_HEADER_TABLE_SIZE.
func (e *encoder) setTableSize(size uint32) {
	if size < tableBytes && !e.literalsOnly {
		e.literalsOnly = true
		e.announceSize = true
	}
}

// begin starts a HEADERS frame.
func (e *encoder) begin(b []byte, flags byte, stream uint32) []byte {
	b = appendFrame(b, 0, frameHeaders, flags|flagEndHeaders, stream)
	if e.announceSize {
		e.announceSize = false
		b = append(b, 0x20)
	}
	return b
}

// endBlock finishes the HEADERS frame that begins at b[at]. Header data beyond 16 KiB moves into CONTINUATION frames.
func endBlock(b []byte, at int) []byte {
	if len(b)-at-frameHeaderLen <= minMaxFrame {
		setLength(b, at)
		return b
	}
	flags := b[at+4]
	stream := binary.BigEndian.Uint32(b[at+5:])
	block := slices.Clone(b[at+frameHeaderLen:])
	b = append(appendFrame(b[:at], minMaxFrame, frameHeaders, flags&^flagEndHeaders, stream), block[:minMaxFrame]...)
	for flags = 0; flags == 0; {
		block = block[minMaxFrame:]
		n := min(len(block), minMaxFrame)
		if n == len(block) {
			flags = flagEndHeaders
		}
		b = append(appendFrame(b, n, frameContinuation, flags, stream), block[:n]...)
	}
	return b
}

// appendCommon appends a frequently used header field. On first use, it inserts the field into the client's HPACK
// dynamic table, and stores the field's position in *position.
func (e *encoder) appendCommon(b []byte, position *int, name, value string) []byte {
	if e.literalsOnly {
		return appendField(b, name, value)
	}
	if *position > 0 {
		return append(b, 0x80|byte(staticEntries+1+e.tableLen-*position))
	}
	e.tableLen++
	*position = e.tableLen
	return appendString(appendString(append(b, 0x40), name), value)
}

// status200 is the encoding of ":status: 200", as an index into the static table.
const status200 = 0x88

// header appends the HEADERS frame with which an answer begins.
func (e *encoder) header(b []byte, s *Call) []byte {
	at := len(b)
	b = append(e.begin(b, 0, s.id), status200)
	b = e.contentType(b, s.request.contentType)
	if s.compressor != nil {
		b = appendField(b, "grpc-encoding", s.compressor.Name())
	}
	return endBlock(appendMetadata(b, s.header), at)
}

func (e *encoder) contentType(b []byte, value string) []byte {
	if value != baseContentType {
		return appendField(b, "content-type", value)
	}
	return e.appendCommon(b, &e.typeAt, "content-type", baseContentType)
}

// trailer appends the HEADERS frame that ends an answer. If trailersOnly is set, this frame is the whole answer.
func (e *encoder) trailer(b []byte, s *Call, trailersOnly bool) []byte {
	at := len(b)
	b = e.begin(b, flagEndStream, s.id)
	if trailersOnly {
		b = e.contentType(append(b, status200), s.request.contentType)
	}
	if s.status == nil {
		b = e.appendCommon(b, &e.okAt, "grpc-status", "0")
	} else {
		b = appendStatus(b, s.status, s.headerRoomLocked(s.trailer))
	}
	return endBlock(appendMetadata(b, s.trailer), at)
}

// httpHeader appends the HEADERS frame of a plain HTTP response.
func (e *encoder) httpHeader(b []byte, stream uint32, status int, fields metadata.MD) []byte {
	at := len(b)
	b = appendField(e.begin(b, 0, stream), ":status", strconv.Itoa(status))
	for name, values := range fields {
		for _, v := range values {
			b = appendField(b, name, v)
		}
	}
	return endBlock(b, at)
}

// ownFieldsBytes is the room to reserve for the header fields that the transport itself adds to an answer. The values
// of content-type and grpc-message vary in length, so they are counted separately.
const ownFieldsBytes = len(":status200"+"content-type"+"grpc-status16"+"grpc-message") + 4*entryOverhead

// headerRoomLocked returns how many more bytes fit in a header that contains md. The client sets the size limit, and
// some clients close the connection if a header exceeds it.
func (s *Call) headerRoomLocked(md metadata.MD) int {
	room := s.conn.peerMaxHeaderList - ownFieldsBytes - len(s.request.contentType)
	for name, values := range md {
		for _, v := range values {
			n := len(v)
			if strings.HasSuffix(name, binarySuffix) {
				n = base64.RawStdEncoding.EncodedLen(n)
			}
			room -= len(name) + n + entryOverhead
		}
	}
	return room
}

// appendField appends a header field in HPACK's encoding "literal without indexing".
func appendField(b []byte, name, value string) []byte {
	return appendString(appendString(append(b, 0), name), value)
}

func appendString(b []byte, s string) []byte {
	const maxPrefix = 1<<7 - 1
	if n := len(s); n < maxPrefix {
		b = append(b, byte(n))
	} else {
		b = binary.AppendUvarint(append(b, maxPrefix), uint64(n-maxPrefix))
	}
	return append(b, s...)
}

func appendMetadata(b []byte, md metadata.MD) []byte {
	for name, values := range md {
		if !isSendable(name) {
			continue
		}
		for _, v := range values {
			if strings.HasSuffix(name, binarySuffix) {
				v = base64.RawStdEncoding.EncodeToString([]byte(v))
			}
			b = appendField(b, name, v)
		}
	}
	return b
}

// isSendable reports whether metadata with this name is sent to the client. Reserved names are not sent.
func isSendable(name string) bool {
	switch name {
	case "content-type", "user-agent", "grpc-message-type", "grpc-encoding", "grpc-message", "grpc-status", timeoutHeaderName, "te":
		return false
	}
	return !strings.HasPrefix(name, ":")
}

// detailsField is the header field that carries a status with its details.
const detailsField = "grpc-status-details-bin"

// maxStatusMessageBytes is the maximum length of a gRPC error message, in bytes before percent-encoding.
const maxStatusMessageBytes = 4 << 10

// appendStatus appends the header fields of a gRPC status. To stay within maxBytes, it may shorten the error message or
// omit the details.
func appendStatus(b []byte, st *status.Status, maxBytes int) []byte {
	b = appendField(b, "grpc-status", strconv.Itoa(int(st.Code())))
	text := encodeMessage(st.Message(), maxBytes)
	b = appendField(b, "grpc-message", text)
	maxBytes -= len(text) + len(detailsField) + entryOverhead
	if p := st.Proto(); len(p.GetDetails()) > 0 {
		if details, err := proto.Marshal(p); err == nil && base64.RawStdEncoding.EncodedLen(len(details)) <= maxBytes {
			b = appendField(b, detailsField, base64.RawStdEncoding.EncodeToString(details))
		}
	}
	return b
}

// encodeMessage percent-encodes the text of an error message. The room argument limits the length of the result, in
// bytes. A text that is too long is truncated at a character boundary.
func encodeMessage(text string, room int) string {
	escaped := func(r rune) bool { return r < ' ' || r > '~' || r == '%' }
	if len(text) <= min(room, maxStatusMessageBytes) && !strings.ContainsFunc(text, escaped) {
		return text
	}
	var b []byte
	textBytes := 0
	for _, r := range text {
		before := len(b)
		if escaped(r) {
			for _, c := range []byte(string(r)) {
				b = fmt.Appendf(b, "%%%02X", c)
			}
		} else {
			b = append(b, byte(r))
		}
		if textBytes += utf8.RuneLen(r); textBytes > maxStatusMessageBytes || len(b) > room {
			return strings.TrimRight(string(b[:before]), " ") // HTTP/2 forbids trailing spaces in header values.
		}
	}
	return string(b)
}

// statusOf converts a handler's error to a status. It returns nil for success.
func statusOf(err error) *status.Status {
	if err == nil {
		return nil
	}
	st, ok := status.FromError(err)
	if !ok {
		st = status.FromContextError(err)
	}
	if st.Code() == codes.OK {
		return nil
	}
	return st
}
