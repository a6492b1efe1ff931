package history

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historypb"
)

func TestTell(t *testing.T) {
	past := Past{Plain: func(key, value []byte) string { return string(key) + "=" + string(value) }}
	var version int64
	tell := func(value string) *Record {
		version++
		return past.Tell(&historypb.Version{Key: []byte("k"), Value: []byte(value), Version: version, Revision: version, CreateRevision: 1})
	}
	const pod = `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p","managedFields":[{"manager":"helm","operation":"Update"}]}`
	r := tell(pod + `}`)
	require.Equal(t, Created, r.What)
	require.Equal(t, "helm", r.Authors())

	require.True(t, tell(pod+`,"status":{"phase":"Running"}}`).OnlyStatus())
	require.NotContains(t, past.Before.Object, "status")
	require.Contains(t, past.Object.Object, "status")

	r = tell("text")
	require.Equal(t, "changed: k=text", r.Summary())
	require.Equal(t, "-", r.Authors())
}
