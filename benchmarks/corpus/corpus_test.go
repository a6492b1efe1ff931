package corpus

import (
	"bytes"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSizes(t *testing.T) {
	for prefix, want := range map[string]struct{ objects, versions, meanBytes int }{
		Pods: {49, 359, 8250}, Nodes: {4, 35, 8506}, NodeLeases: {4, 51, 510}, CustomResource: {4, 52, 4535},
	} {
		objects, err := Load(prefix)
		require.NoError(t, err)
		require.Len(t, objects, want.objects)
		var versions, total int
		for _, o := range objects {
			c := o.Copy(rand.New(rand.NewPCG(1, 0)))
			require.True(t, bytes.HasPrefix(c.Key, []byte(prefix)), "%s", c.Key)
			require.NotEqual(t, o.key.data, c.Key)
			for version := range c.Versions() {
				versions++
				total += len(c.Value(version))
			}
		}
		require.Equal(t, want.versions, versions)
		require.InDelta(t, want.meanBytes, total/versions, 1)
	}
	_, err := Load("/registry/nothing/")
	require.Error(t, err)
}

func TestCopiesHaveTheirOwnIDs(t *testing.T) {
	pods, err := Load(Pods)
	require.NoError(t, err)
	longID := regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{64}`)
	random := rand.New(rand.NewPCG(1, 0))
	for _, pod := range pods {
		a := pod.Copy(random)
		b := pod.Copy(random)
		require.NotEqual(t, a.Key, b.Key)
		name := a.Key[bytes.LastIndexByte(a.Key, '/')+1:]
		uid := longID.Find(a.Value(0))
		require.NotEmpty(t, uid)
		for version := range a.Versions() {
			value := a.Value(version)
			require.True(t, bytes.Contains(value, name), "version %d of %s has another name", version, a.Key)
			require.Equal(t, uid, longID.Find(value))
			for _, id := range longID.FindAll(value, -1) {
				require.False(t, bytes.Contains(b.Value(version), id), "two copies of %s share %s", pod.key.data, id)
			}
		}
	}
}

const records = "1 PUT a 1\nx\n2 PUT b 0\n\n3 PUT a 2\n\ny\n4 DELETE a 0\n\n5 PUT a 1\nz\n"

func TestParse(t *testing.T) {
	histories, err := parse([]byte(records))
	require.NoError(t, err)
	require.Equal(t, []*history{
		{"a", [][]byte{[]byte("x"), []byte("\ny")}}, {"b", [][]byte{{}}}, {"a", [][]byte{[]byte("z")}},
	}, histories)
	for _, bad := range []string{"\n", "1 PUT a\n", "1 PUT a 1\nx", "1 PUT a 1\nxy\n", "1 PUT a -1\n\n", "1 GET a 0\n\n"} {
		_, err := parse([]byte(bad))
		require.Error(t, err, "%q", bad)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(records))
	f.Add([]byte("1 PUT a-bcdfghjk-bcdfg 64\n" + strings.Repeat("a", 64) + "\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		histories, err := parse(data)
		if err != nil {
			return
		}
		for _, h := range histories {
			c := newObject(h).Copy(rand.New(rand.NewPCG(1, 0)))
			for version, value := range h.values {
				require.Len(t, c.Value(version), len(value))
			}
		}
	})
}
