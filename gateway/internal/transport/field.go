package transport

import (
	"encoding/base64"
	"strings"
	"time"
)

// fieldKind classifies a header field.
type fieldKind uint8

const (
	// fieldMetadata is the kind of the header fields that handlers receive as metadata.
	fieldMetadata fieldKind = iota
	fieldMethod
	fieldPath
	fieldScheme
	fieldAuthority
	fieldHost
	fieldContentType
	fieldTimeout
	fieldEncoding
	fieldLength
	// fieldReserved is a field that gRPC or HTTP reserves for itself. It is ignored.
	fieldReserved
	// fieldBad is a field that makes the request malformed.
	fieldBad
)

// timeoutHeaderName is the field that carries the client's timeout.
const timeoutHeaderName = "grpc-timeout"

// field is a parsed header field.
type field struct {
	name, value string
	kind        fieldKind
	// timeout is the parsed value of a grpc-timeout header. It is negative if the value is malformed.
	timeout time.Duration
	// raw is the value in its HPACK encoding. It is set only if the decoder caches the field (decoder.recent).
	raw string
}

func (f *field) size() int { return len(f.name) + len(f.value) + entryOverhead }

func newField(name, value string) *field {
	f := &field{name: name, value: value, kind: kindOf(name, value)}
	if f.kind == fieldTimeout {
		f.timeout = parseTimeout(value)
	}
	for i := range len(value) {
		if c := value[i]; c == 0 || c == '\r' || c == '\n' {
			f.kind = fieldBad
		}
	}
	return f
}

func kindOf(name, value string) fieldKind {
	switch name {
	case ":method":
		return fieldMethod
	case ":path":
		return fieldPath
	case ":scheme":
		return fieldScheme
	case ":authority":
		return fieldAuthority
	case "host":
		return fieldHost
	case "content-type":
		return fieldContentType
	case timeoutHeaderName:
		return fieldTimeout
	case "grpc-encoding":
		return fieldEncoding
	case "content-length":
		return fieldLength
	case "te":
		if value != "trailers" {
			return fieldBad
		}
		return fieldReserved
	case "grpc-message-type", "grpc-message", "grpc-status", "grpc-status-details-bin":
		return fieldReserved
	case "connection", "proxy-connection", "keep-alive", "transfer-encoding", "upgrade":
		return fieldBad
	}
	if name == "" {
		return fieldBad
	}
	for i := range len(name) {
		if c := name[i]; c <= ' ' || c >= 0x7f || c == ':' || ('A' <= c && c <= 'Z') {
			return fieldBad
		}
	}
	return fieldMetadata
}

// parseTimeout parses a grpc-timeout value: up to eight digits, followed by a unit. It returns a negative
// duration for anything else.
func parseTimeout(s string) time.Duration {
	const maxDuration = 1<<63 - 1
	if len(s) < 2 || len(s) > 9 {
		return -1
	}
	var unit time.Duration
	switch s[len(s)-1] {
	case 'H':
		unit = time.Hour
	case 'M':
		unit = time.Minute
	case 'S':
		unit = time.Second
	case 'm':
		unit = time.Millisecond
	case 'u':
		unit = time.Microsecond
	case 'n':
		unit = time.Nanosecond
	default:
		return -1
	}
	var n time.Duration
	for i := range len(s) - 1 {
		c := s[i]
		if c < '0' || c > '9' {
			return -1
		}
		n = 10*n + time.Duration(c-'0')
	}
	if n > maxDuration/unit {
		return maxDuration
	}
	return n * unit
}

// binarySuffix is the suffix of metadata keys that have binary values.
const binarySuffix = "-bin"

// decodeValue decodes the base64 value of a binary header field. It returns other values unchanged.
func decodeValue(name, value string) (string, error) {
	if !strings.HasSuffix(name, binarySuffix) {
		return value, nil
	}
	b, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(value, "="))
	return string(b), err
}

func isPseudo(f *field) bool { return f.name == "" || f.name[0] == ':' }
