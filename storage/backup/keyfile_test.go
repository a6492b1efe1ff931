package backup_test

import (
	"fmt"
	"regexp"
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

// keyFiles holds the results of backup.NewKeyFiles.
type keyFiles struct{ complete, writer string }

func newKeyFiles(t *testing.T) keyFiles {
	t.Helper()
	complete, writer, err := backup.NewKeyFiles()
	require.NoError(t, err)
	return keyFiles{complete, writer}
}

// newClassicKeyFiles returns files with X25519 keys, as v0.4.0 writes them.
func newClassicKeyFiles(t *testing.T) keyFiles {
	t.Helper()
	data, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	own, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	ownFile := ageKeyFile(own.Recipient(), own)
	return keyFiles{ageKeyFile(data.Recipient(), data) + ownFile, data.Recipient().String() + "\n" + ownFile}
}

// ageKeyFile returns a key file as age-keygen writes it.
func ageKeyFile(public, secret fmt.Stringer) string {
	return fmt.Sprintf("# public key: %s\n%s\n", public, secret)
}

// New keys are post-quantum, and their files survive a program that wraps long lines.
func TestNewKeys(t *testing.T) {
	single, err := backup.NewKeyFile()
	require.NoError(t, err)
	require.Contains(t, single, "# key_id: "+parseKey(t, single).ID()+"\n")
	files := newKeyFiles(t)
	for _, file := range []string{single, files.complete, files.writer} {
		require.Regexp(t, `^((# .*|age1pq1\w+|AGE-SECRET-KEY-PQ-1\w+)\n)+$`, file)
		wrapped := regexp.MustCompile(`.{60}`).ReplaceAllString(file, "$0\n")
		require.Equal(t, parseKey(t, file).ID(), parseKey(t, wrapped).ID())
	}
}

func TestPastedKeys(t *testing.T) {
	classic, err := age.GenerateX25519Identity()
	require.NoError(t, err)
	checkPastedKeys(t, ageKeyFile(classic.Recipient(), classic))
	hybrid, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	checkPastedKeys(t, ageKeyFile(hybrid.Recipient(), hybrid))
}

func checkPastedKeys(t *testing.T, file string) {
	t.Helper()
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

// After a rotation, a full backup and a prune, the new key is enough. The keys may be of different kinds.
func TestRotation(t *testing.T) {
	kinds := map[string]func(*testing.T) keyFiles{"classic": newClassicKeyFiles, "post-quantum": newKeyFiles}
	for from, newOld := range kinds {
		for to, newAdded := range kinds {
			t.Run(from+" to "+to, func(t *testing.T) {
				old := newOld(t)
				added := newAdded(t)
				checkRotation(t, old, added)
				checkRotation(t, keyFiles{old.complete, old.complete}, keyFiles{added.complete, added.complete})
			})
		}
	}
}

// checkRotation writes with the writers' files, and restores with the complete ones.
func checkRotation(t *testing.T, old, added keyFiles) {
	t.Helper()
	for _, cfg := range []backup.Config{{Dir: "r", FS: engine.NewMem()}, {Store: &memBucket{objects: map[string][]byte{}}}} {
		c := content{"x": "unchanged"}
		for i, file := range []string{old.writer, added.writer + old.writer} {
			cfg.Key = parseKey(t, file)
			_, err := create(t.Context(), cfg, c, 5, atSecond(i))
			require.NoError(t, err)
		}
		reader := cfg
		reader.Key = parseKey(t, added.complete+old.complete)
		require.Len(t, list(t, reader), 2)
		for _, id := range list(t, reader) {
			check(t, reader, id, c)
		}
		p, err := prune(t.Context(), cfg, 1)
		require.NoError(t, err)
		require.Equal(t, 1, p.Files)
		reader.Key = parseKey(t, added.complete)
		check(t, reader, list(t, reader)[0], c)
	}
}

// A follower resumes at the last segment with either file, also if the key was rotated after that segment.
func TestTipAcrossRotation(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	files := newClassicKeyFiles(t)
	cfg.Key = parseKey(t, files.writer)
	_, err := backup.OpenOrCreate(t.Context(), cfg)
	require.NoError(t, err)
	revision := int64(6)
	addSegment(t, cfg, "a", revision-1, revision, baseTime)
	checkTip := func() {
		for _, file := range []string{files.complete, files.writer} {
			cfg.Key = parseKey(t, file)
			tip, damage, err := open(t, cfg).Tip(t.Context(), "", nil)
			require.NoError(t, err)
			require.Empty(t, damage)
			require.Equal(t, revision, tip.Revision)
		}
	}
	for _, added := range []keyFiles{newKeyFiles(t), newKeyFiles(t)} {
		files = keyFiles{added.complete + files.complete, added.writer + files.writer}
		checkTip()
		addSegment(t, cfg, "a", revision, revision+1, baseTime)
		revision++
		checkTip()
	}
}

// The file REPOSITORY is encrypted for all keys, so it grows with their number.
func TestNewRepositoryAfterManyRotations(t *testing.T) {
	var file strings.Builder
	for range 20 {
		file.WriteString(newKeyFiles(t).complete)
	}
	cfg := backup.Config{Dir: "r", FS: engine.NewMem(), Key: parseKey(t, file.String())}
	_, err := backup.OpenOrCreate(t.Context(), cfg)
	require.NoError(t, err)
	_, err = backup.Open(t.Context(), cfg)
	require.NoError(t, err)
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
			require.NotRegexp(t, "KEY-(PQ-)?1", err.Error())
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
