package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzReader reads back what was written. Every shorter or longer input must fail.
func FuzzReader(f *testing.F) {
	f.Add(byte(1), int64(-1), []byte("value"))
	f.Add(byte(0), int64(0), []byte{})
	f.Add(byte(0xff), int64(128), bytes.Repeat([]byte{0xff}, 200))
	f.Fuzz(func(t *testing.T, kind byte, number int64, text []byte) {
		whole := binary.AppendUvarint(binary.AppendUvarint([]byte{kind}, uint64(number)), uint64(len(text)))
		whole = append(whole, text...)
		input := append(bytes.Clone(whole), 0)
		for n := range len(input) + 1 {
			r := NewReader(input[:n])
			gotKind := r.Byte()
			gotNumber := r.Int()
			gotText := r.Bytes()
			if n < len(whole) {
				require.Nil(t, gotText)
				require.Zero(t, r.Len())
				r.Fail(errors.New("later"))
				require.ErrorIs(t, r.Finish(), ErrTruncated)
				continue
			}
			require.Equal(t, []any{kind, number, string(text)}, []any{gotKind, gotNumber, string(gotText)})
			require.NotNil(t, gotText)
			require.Len(t, text, cap(gotText), "an append must not overwrite the input")
			require.Equal(t, n == len(whole), r.Finish() == nil)
		}
		// Any input comes to an end.
		for r := NewReader(text); r.Len() > 0; {
			r.Bytes()
		}
	})
}
