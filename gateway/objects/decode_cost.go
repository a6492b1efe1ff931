package objects

import (
	"bytes"
	"reflect"
	"unicode/utf8"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/scheme"
)

// MaxCostBytes is the largest [Cost] that [DecodeLimited] accepts. An ordinary object of 1.5 MB costs 6 to 24 MiB.
const MaxCostBytes = 32 << 20

// These are the estimated sizes of the parts of a decoded object.
const (
	mapBytes      = 336
	emptyMapBytes = 48
	fieldBytes    = 48
	elementBytes  = 32
	// textCopies is how often a string is in memory: as it is stored, decoded, and twice while it is printed.
	textCopies = 4
	// escapeBytes is the length of a character that JSON escapes.
	escapeBytes = len(`\u0000`)
	// structCopies multiplies the size of a Go struct, because each struct in it becomes a map even if it is empty.
	structCopies = 4
	// lossBytes is the size of a [Loss].
	lossBytes = 256
)

// DecodeLimited is [Decode] for a member, which has little memory to spare. A few kilobytes of compressed, tiny elements
// can decode to gigabytes. So it returns ErrTooComplex, without decoding, if the value costs more than MaxCostBytes.
func DecodeLimited(value []byte) (*unstructured.Unstructured, error) {
	plain, err := Decompress(value)
	if err != nil {
		return nil, err
	}
	if costOfPlain(plain) > MaxCostBytes {
		return nil, ErrTooComplex
	}
	return decodePlain(plain, MaxCostBytes)
}

// Cost estimates the bytes of memory that it takes to decode a stored value and to print it.
func Cost(value []byte) int {
	plain, _ := Decompress(value)
	return costOfPlain(plain)
}

func costOfPlain(plain []byte) int {
	message, isProtobuf := bytes.CutPrefix(plain, protobufMagic)
	if !isProtobuf {
		return costOfSchemaless(plain)
	}
	var u runtime.Unknown
	if u.Unmarshal(message) != nil {
		return len(plain)
	}
	// Decode falls back on the metadata if it cannot decode the whole object.
	var whole, head protobufTally
	if typ, known := scheme.Scheme.AllKnownTypes()[u.GroupVersionKind()]; known {
		_ = whole.add(typ, u.Raw, 0) // Decode stops at the same error.
	}
	_, metadata := find(u.Raw, objectMetadata)
	_ = head.add(reflect.TypeFor[metav1.ObjectMeta](), metadata, 0)
	return textCopies*len(plain) + max(whole.costBytes, head.costBytes)
}

func costOfSchemaless(plain []byte) int {
	if bytes.HasPrefix(plain, cborMagic) {
		return textCopies*len(plain) + costOfCBOR(plain)
	}
	return textCopies*len(plain) + costOfJSON(plain)
}

// costOfJSON returns the cost of the elements and the escapes of a text.
func costOfJSON(text []byte) int {
	cost := costOfEscapes(text)
	isInString := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			isInString = !isInString
		case c == '\\':
			i++
		case isInString:
		case c == '{' && bytes.HasPrefix(text[i+1:], []byte("}")):
			cost += emptyMapBytes
		case c == '{':
			cost += mapBytes
		case c == ':', c == '[':
			cost += fieldBytes
		case c == ',':
			cost += elementBytes
		}
	}
	return cost
}

// costOfCBOR is like costOfJSON. Each item of CBOR begins with three bits for its type, and five for its length (RFC 8949).
func costOfCBOR(data []byte) (cost int) {
	const (
		byteString = 2
		textString = 3
		fields     = 5
		// The values of the five bits from firstLong to lastLong mean that 1, 2, 4 or 8 bytes with the length follow.
		firstLong = 24
		lastLong  = 27
	)
	for len(data) > 0 {
		typ := data[0] >> 5
		length := uint64(data[0] & 0x1f)
		data = data[1:]
		if length > lastLong {
			length = 0 // The parts follow as items.
		} else if length >= firstLong {
			n := min(1<<(length-firstLong), len(data))
			length = 0
			for _, b := range data[:n] {
				length = length<<8 | uint64(b)
			}
			data = data[n:]
		}
		cost += fieldBytes
		switch typ {
		case byteString, textString:
			n := min(length, uint64(len(data)))
			cost += costOfEscapes(data[:n])
			data = data[n:]
		case fields:
			cost += mapBytes
		}
	}
	return cost
}

// costOfEscapes returns how much the cost of a string grows because JSON escapes some of its characters.
func costOfEscapes(text []byte) int {
	isValid := utf8.Valid(text)
	n := 0
	for _, c := range text {
		if (c < ' ' && c != '\n') || c == '<' || c == '>' || c == '&' || (c >= utf8.RuneSelf && !isValid) {
			n++
		}
	}
	return n * (escapeBytes - 1) * textCopies
}
