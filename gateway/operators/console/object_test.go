package console

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
)

func stored(t *testing.T, obj runtime.Object) []byte {
	t.Helper()
	var b bytes.Buffer
	require.NoError(t, protobuf.NewSerializer(scheme.Scheme, scheme.Scheme).Encode(obj, &b))
	return b.Bytes()
}

func compressed(t *testing.T, value []byte) []byte {
	t.Helper()
	b := bytes.NewBuffer(binary.AppendUvarint([]byte("\x00k8s\x01"), uint64(len(value))))
	w, err := flate.NewWriter(b, flate.BestSpeed)
	require.NoError(t, err)
	_, err = w.Write(value)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	sum := crc32.Checksum(b.Bytes(), crc32.MakeTable(crc32.Castagnoli))
	return slices.Insert(b.Bytes(), 5, binary.LittleEndian.AppendUint32(nil, sum)...)
}

// TestShow checks how a page shows each kind of value.
func TestShow(t *testing.T) {
	secret := &corev1.Secret{Data: map[string][]byte{"password": []byte("hunter2")}}
	secret.APIVersion = "v1"
	secret.Kind = "Secret"
	secret.Name = "s"
	value := stored(t, secret)
	for _, c := range []struct {
		name             string
		value            []byte
		isSecret, reveal bool // isSecret: the key holds a Secret. reveal: the user asks to see it.
		want, not, note  string
		covered          bool
	}{
		{name: "Secret", value: value, isSecret: true, want: "password: '*** (7 bytes)'", not: "aHVudGVyMg", covered: true},
		{name: "Secret elsewhere", value: value, want: "password: '*** (7 bytes)'", not: "aHVudGVyMg", covered: true},
		{name: "revealed", value: value, isSecret: true, reveal: true, want: "password: aHVudGVyMg=="},
		{name: "compressed", value: compressed(t, value), isSecret: true, want: "password: '*** (7 bytes)'", not: "aHVudGVyMg", covered: true},
		{name: "damaged", value: compressed(t, value)[:30], isSecret: true, not: "k8s", note: "compressed value", covered: true},
		{name: "encrypted", value: []byte("k8s:enc:aescbc:v1:key1:xyz"), isSecret: true, not: "xyz", note: "(aescbc:v1:key1)"},
		{name: "no object below secrets", value: []byte("hunter2"), isSecret: true, not: "hunter2", covered: true},
		{name: "another object below secrets", value: []byte(`{"kind":"Widget","spec":"hunter2"}`), isSecret: true, not: "hunter2", covered: true},
		{name: "custom resource", value: []byte(`{"kind":"Widget","metadata":{"name":"w","managedFields":[{"manager":"m"}]}}`), want: "name: w", not: "manager"},
		{name: "text", value: []byte("text\n"), want: "text\n"},
		{name: "bytes", value: []byte("\x00\x01"), want: "00000000  00 01"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := objectPage{IsSecret: c.isSecret}
			p.show(c.value, c.reveal)
			require.Contains(t, p.Text, c.want)
			require.Contains(t, p.Note, c.note)
			if c.not != "" {
				require.NotContains(t, p.Text+p.Note, c.not)
			}
			require.Equal(t, c.covered, p.Redacted)
		})
	}
}
