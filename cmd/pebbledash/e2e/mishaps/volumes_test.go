package mishaps

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// frozen calls fn while the members are suspended.
func (s *site) frozen(some []*host, fn func()) {
	for _, h := range some {
		if !h.isRunning() {
			continue
		}
		require.NoError(s.t, h.process.Signal(syscall.SIGSTOP))
		defer func() { require.NoError(s.t, h.process.Signal(syscall.SIGCONT)) }()
		require.Eventually(s.t, func() bool {
			threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", h.process.Cmd.Process.Pid))
			return !slices.ContainsFunc(threads, func(path string) bool {
				stat, err := os.ReadFile(path)
				return err == nil && !bytes.Contains(stat, []byte(") T ")) && !bytes.Contains(stat, []byte(") Z "))
			})
		}, hangTimeout, time.Millisecond)
	}
	fn()
}

func (s *site) copyTree(from, to string) {
	require.NoError(s.t, os.RemoveAll(to))
	s.run("cp", "-a", "--sparse=always", from, to)
}

func (s *site) copyOf(h *host) string { return filepath.Join(s.dir, "copy-"+h.name) }

// copyAtOnce copies a volume as a snapshot of the volume does.
func (s *site) copyAtOnce(h *host) {
	s.frozen([]*host{h}, func() { s.copyTree(h.volume, s.copyOf(h)) })
	h.copied = h.content
}

// copyInParts copies a volume as tar does. Between the parts the member takes writes, and flushes them.
func (s *site) copyInParts(h *host, rng *rand.Rand) {
	s.copyAtOnce(h)
	s.write()
	s.stop(h)
	for _, part := range []string{"wal", "data/member/wal", "data/member/raft", "data/member/snap", "data/member/state", "data/member/SYNCED"} {
		if _, err := os.Stat(filepath.Join(s.copyOf(h), part)); rng.IntN(2) == 0 && err == nil {
			s.copyTree(filepath.Join(h.volume, part), filepath.Join(s.copyOf(h), part))
		}
	}
}

func (s *site) putBack(h *host) {
	s.copyTree(s.copyOf(h), h.volume)
	h.content = h.copied
}

// moveAway gives a host an empty volume, and returns the new path of the old one.
func (s *site) moveAway(h *host) string {
	away := filepath.Join(s.dir, "volumes", s.unique("away"))
	require.NoError(s.t, os.Rename(h.volume, away))
	require.NoError(s.t, os.MkdirAll(h.volume, 0o700))
	h.content = content{}
	return away
}

func (s *site) wipe(h *host) { require.NoError(s.t, os.RemoveAll(s.moveAway(h))) }

// flip changes a byte of the newest log file or database file. where is a fraction of the file's used part.
func (s *site) flip(h *host, inLog bool, where float64) {
	patterns := []string{"data/member/state/*.sst", "data/member/snap/db"}
	if inLog {
		patterns = []string{"wal/*.log", "wal/*.wal", "data/member/raft/*.log", "data/member/wal/*.wal"}
	}
	for _, pattern := range patterns {
		if paths, _ := filepath.Glob(filepath.Join(h.volume, pattern)); len(paths) > 0 {
			file, err := os.ReadFile(paths[len(paths)-1])
			require.NoError(s.t, err)
			if used := len(bytes.TrimRight(file, "\x00")); used > 0 {
				server.Damage(s.t, paths[len(paths)-1], int64(where*float64(used)))
			}
		}
	}
}

// age makes a stopped member's store, and its memory of the other stores, a day older.
func (s *site) age(h *host) {
	const day = 24 * time.Hour
	edit := func(name string, change func([]byte) []byte) {
		path := filepath.Join(h.volume, "data/member", name)
		old, err := engine.ReadNote(engine.OSFS(), path)
		if s.isEtcd || (name == "SEEN" && errors.Is(err, fs.ErrNotExist)) {
			return
		}
		require.NoError(s.t, err)
		note, err := engine.OpenNote(engine.OSFS(), path)
		require.NoError(s.t, err)
		require.NoError(s.t, errors.Join(note.Write(change(old)), note.Close()))
	}
	require.NoError(s.t, os.RemoveAll(filepath.Join(h.volume, "wal/STORE")))
	edit("SYNCED", func(b []byte) []byte {
		binary.BigEndian.PutUint64(b, binary.BigEndian.Uint64(b)-uint64(day))
		return b
	})
	edit("SEEN", func(b []byte) []byte {
		var seen map[uint64]*raftlog.Mark
		require.NoError(s.t, json.Unmarshal(b, &seen))
		for _, mark := range seen {
			mark.Born -= int64(day)
		}
		b, err := json.Marshal(seen)
		require.NoError(s.t, err)
		return b
	})
}

// keepingWrites calls starts, and requires that it leaves each acknowledged write as recoverable as it was.
func (s *site) keepingWrites(starts func()) {
	if s.isEtcd {
		starts()
		return
	}
	image := func(name string) string {
		path := filepath.Join(s.dir, s.unique(name))
		s.frozen(s.hosts, func() { s.copyTree(filepath.Join(s.dir, "volumes"), path) })
		return path
	}
	before := image("before")
	starts()
	missing := s.acked
	for _, keys := range s.serving() {
		missing = without(missing, keys)
	}
	if len(missing) > 0 {
		missing = s.unsalvageable(image("after"), missing)
	}
	require.Empty(s.t, without(missing, s.unsalvageable(before, missing)), "a start has destroyed the last copy of these writes")
}

// unsalvageable returns those of the keys that "salvage" finds in no store below root.
func (s *site) unsalvageable(root string, keys []string) []string {
	stores, _ := filepath.Glob(root + "/*/data/member/state")
	aside, _ := filepath.Glob(root + "/*/data/member/*/*/state")
	for _, state := range append(stores, aside...) {
		if len(keys) == 0 {
			break
		}
		var out bytes.Buffer
		walDir := filepath.Join(state, "../../../wal")
		if _, err := os.Stat(walDir); err != nil {
			walDir = s.t.TempDir() // An empty directory stands for a lost log.
		}
		_, _ = inspect.Salvage(s.t.Context(), inspect.SalvageConfig{ // It fails for an empty store.
			Dir: filepath.Dir(state), WALDir: walDir, Scratch: filepath.Join(s.dir, s.unique("scratch")),
			Report: func(inspect.Finding, string) {},
		}, &out)
		keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return bytes.Contains(out.Bytes(), []byte(key+key+"/")) })
	}
	return keys
}
