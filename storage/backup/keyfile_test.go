package backup_test

import (
	"strings"
	"testing"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
)

func parseKey(t *testing.T, file string) *backup.Key {
	t.Helper()
	key, err := backup.ParseKey(strings.NewReader(file))
	require.NoError(t, err)
	return key
}

func TestPastedKeys(t *testing.T) {
	file, err := backup.NewKeyFile()
	require.NoError(t, err)
	public := strings.Fields(file)[3]
	secret := strings.Fields(file)[4]
	wide := strings.Join(strings.Split(file, ""), "\x00")
	for _, pasted := range []string{
		"\ufeff" + file, "\xff\xfe" + wide + "\x00", "\xfe\xff\x00" + wide, wide, strings.ToLower(file),
		strings.ReplaceAll(file, "\n", " \r\n\t"), strings.ReplaceAll(file, "\n", "\r"), "\u00a0“" + secret + "”\u200b",
		`"` + secret + `" # ours`, "# public key:\n" + public + "\n" + secret[:60] + "\n" + secret[60:],
	} {
		key := parseKey(t, pasted)
		require.Equal(t, parseKey(t, file).ID(), key.ID())
		require.False(t, key.IsWriteOnly())
	}
	for pasted, cause := range map[string]string{
		"": "contains no key", file[:len(file)-2]: "line 2 is incomplete", public: "no private key",
		strings.ReplaceAll(file, "\n", " "): "inside a comment", "key: " + secret: "line 1 is not a key",
	} {
		_, err := backup.ParseKey(strings.NewReader(pasted))
		require.ErrorContains(t, err, cause)
		require.NotContains(t, err.Error(), secret[20:40])
	}
}

// After a rotation, a full backup and a prune, the new key is enough. The keys may be of different types.
func TestRotation(t *testing.T) {
	old, err := backup.NewKeyFile()
	require.NoError(t, err)
	added, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	for _, cfg := range []backup.Config{{Dir: "r", FS: engine.NewMem()}, {Store: &memBucket{objects: map[string][]byte{}}}} {
		c := content{"x": "unchanged"}
		for i, file := range []string{old, added.String() + "\n" + old} {
			cfg.Key = parseKey(t, file)
			_, err = create(t.Context(), cfg, c, 5, atSecond(i))
			require.NoError(t, err)
		}
		p, err := prune(t.Context(), cfg, 1)
		require.NoError(t, err)
		require.Equal(t, 1, p.Files)
		cfg.Key = parseKey(t, added.String())
		check(t, cfg, list(t, cfg)[0], c)
	}
}

// A writer that cannot decrypt reuses a failed attempt's file only if it knows what that attempt has uploaded.
func TestWriteOnlyKeyResumes(t *testing.T) {
	_, writer, err := backup.NewKeyFiles()
	require.NoError(t, err)
	cfg := backup.Config{Store: &memBucket{objects: map[string][]byte{}}, Key: parseKey(t, writer)}
	c := content{"x": "1"}
	_, err = backup.OpenOrCreate(t.Context(), cfg)
	require.NoError(t, err)
	failed := begin(t, cfg, c)
	next := begin(t, cfg, nil)
	for _, want := range []bool{false, true} {
		reused, err := next.TryReuse(t.Context(), c.file("x"))
		require.NoError(t, err)
		require.Equal(t, want, reused)
		next.Resume(failed)
	}
}

func FuzzParseKey(f *testing.F) {
	complete, writer, err := backup.NewKeyFiles()
	require.NoError(f, err)
	for _, file := range []string{complete, writer, "\xff\xfe#\x00"} {
		f.Add(file)
	}
	f.Fuzz(func(t *testing.T, file string) {
		key, err := backup.ParseKey(strings.NewReader(file))
		if err != nil {
			require.NotContains(t, err.Error(), "KEY-1")
			return
		}
		require.Equal(t, key.ID(), parseKey(t, "\ufeff "+strings.ReplaceAll(file, "\n", "\r\n")).ID())
	})
}

// The manifests of older releases name no key, so a writer that cannot decrypt has nothing to compare their files with.
func TestWriteOnlyKeyExtendsOnlyCheckedBackups(t *testing.T) {
	_, writer, err := backup.NewKeyFiles()
	require.NoError(t, err)
	for _, isOld := range []bool{false, true} {
		cfg := backup.Config{Store: &memBucket{objects: map[string][]byte{}}, Key: parseKey(t, writer)}
		previous, err := add(t.Context(), cfg, content{"x": "1"}, manifestAt(5), baseTime, 0)
		require.NoError(t, err)
		_, err = add(t.Context(), cfg, content{"y": "2"}, &backup.Manifest{Revision: 6}, atSecond(1), 0)
		require.NoError(t, err)
		if isOld {
			previous.KeyID = ""
		}
		next := begin(t, cfg, nil)
		require.NoError(t, next.SetPrevious(t.Context(), previous))
		require.True(t, next.CanExtend())
		require.NoError(t, next.CheckPrevious(t.Context()))
		require.Equal(t, !isOld, next.CanExtend())
	}
}
