package stored

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
)

var protobufMagic = []byte("k8s\x00")

// Encode returns an object as kube-apiserver stores it.
func Encode(t *testing.T, text string) []byte {
	t.Helper()
	obj, _, err := scheme.Codecs.UniversalDeserializer().Decode([]byte(text), nil, nil)
	require.NoError(t, err)
	var b bytes.Buffer
	require.NoError(t, protobuf.NewSerializer(scheme.Scheme, scheme.Scheme).Encode(obj, &b))
	require.True(t, bytes.HasPrefix(b.Bytes(), protobufMagic))
	return b.Bytes()
}

// WithUnknownKind returns the stored object, relabelled as a kind that this binary does not know.
func WithUnknownKind(t *testing.T, object []byte) []byte {
	t.Helper()
	var u runtime.Unknown
	require.NoError(t, u.Unmarshal(bytes.TrimPrefix(object, protobufMagic)))
	u.APIVersion = "new.k8s.io/v9"
	u.Kind = "Novelty"
	b, err := u.Marshal()
	require.NoError(t, err)
	return append(append([]byte{}, protobufMagic...), b...)
}
