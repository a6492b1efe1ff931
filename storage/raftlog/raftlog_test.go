package raftlog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const testDir = "raft"

func openFiles(t *testing.T, fs engine.FS, segmentBytes int64) *Files {
	t.Helper()
	require.NoError(t, fs.MkdirAll(testDir, 0o700))
	require.NoError(t, engine.SyncDir(fs, ""))
	f, err := Open(Config{Dir: testDir, FS: fs, SegmentBytes: segmentBytes, Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	return f
}

func entry(index, term uint64, data string) *raftpb.Entry {
	return &raftpb.Entry{Index: &index, Term: &term, Type: raftpb.EntryNormal.Enum(), Data: []byte(data)}
}

func write(t *testing.T, f *Files, changes ...Change) {
	t.Helper()
	require.NoError(t, f.Write(changes, true))
}

// render formats all logs, with the first bytes of each entry's data.
func render(t *testing.T, f *Files) string {
	t.Helper()
	var out strings.Builder
	for _, g := range f.Groups() {
		last := uint64(0)
		s, begun, err := f.Load(g, func(p Position, _ int) error {
			last = p.Index
			return nil
		})
		require.NoError(t, err)
		require.True(t, begun)
		fmt.Fprintf(&out, "%d(%d.%d %s)", g, s.Truncated.Index, s.Truncated.Term, s.HardState)
		if last > 0 {
			require.NoError(t, f.Read(g, s.Truncated.Index+1, last+1, func(e *raftpb.Entry) bool {
				fmt.Fprintf(&out, " %d.%d %.10s", e.GetIndex(), e.GetTerm(), e.GetData())
				return true
			}))
		}
		out.WriteByte('\n')
	}
	return out.String()
}

// model is the expected content of the logs.
type model map[mvcc.GroupID]*modelLog

type modelLog struct {
	truncated Position
	hardState string
	entries   []*raftpb.Entry
}

func (m model) String() string {
	var groups []mvcc.GroupID
	for g := range m {
		groups = append(groups, g)
	}
	slices.Sort(groups)
	var out strings.Builder
	for _, g := range groups {
		l := m[g]
		fmt.Fprintf(&out, "%d(%d.%d %s)", g, l.truncated.Index, l.truncated.Term, l.hardState)
		for _, e := range l.entries {
			fmt.Fprintf(&out, " %d.%d %.10s", e.GetIndex(), e.GetTerm(), e.GetData())
		}
		out.WriteByte('\n')
	}
	return out.String()
}

func (l *modelLog) last() uint64 { return l.truncated.Index + uint64(len(l.entries)) }

// change returns a random change, and applies it to the model.
func (l *modelLog) change(rng *rand.Rand, g mvcc.GroupID) Change {
	c := Change{Group: g}
	if rng.IntN(40) == 0 {
		l.truncated = Position{l.last() + uint64(rng.IntN(5)), l.truncated.Term + 1}
		l.entries = nil
		restart := l.truncated
		c.Restart = &restart
	}
	from := l.last() + 1
	if n := len(l.entries); n > 0 && rng.IntN(5) == 0 {
		from -= uint64(rng.IntN(n + 1))
	}
	l.entries = l.entries[:from-l.truncated.Index-1]
	for i := range rng.Uint64N(4) {
		e := entry(from+i, l.truncated.Term+uint64(rng.IntN(3)), fmt.Sprintf("%x", rng.Uint64()))
		if rng.IntN(3) == 0 {
			e.Data = append(e.Data, make([]byte, rng.IntN(3*bufferBytes))...)
		}
		l.entries = append(l.entries, e)
		c.Entries = append(c.Entries, e)
	}
	if len(c.Entries) == 0 {
		// Write at least one entry. The model may have dropped its last entries above, and the real log drops them only
		// when a new entry overwrites them.
		e := entry(from, l.truncated.Term, "one")
		l.entries = append(l.entries, e)
		c.Entries = []*raftpb.Entry{e}
	}
	if rng.IntN(2) == 0 {
		l.hardState = fmt.Sprint(rng.IntN(1000))
		c.HardState = []byte(l.hardState)
	}
	return c
}

func (l *modelLog) truncate(rng *rand.Rand, g mvcc.GroupID) Change {
	if n := rng.IntN(len(l.entries) + 1); n > 0 {
		l.truncated = Position{l.entries[n-1].GetIndex(), l.entries[n-1].GetTerm()}
		l.entries = l.entries[n:]
	}
	upTo := l.truncated
	return Change{Group: g, Truncate: &upTo}
}

// TestRandomOperations writes to the logs of several groups, truncates them, and simulates power failures, all at
// random. The run must include reused and removed segments.
func TestRandomOperations(t *testing.T) {
	var overwritten, removed, lost int
	for seed := range uint64(30) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			fs := engine.NewCrashableMem()
			f := openFiles(t, fs, 128<<10)
			want := model{}
			for g := range mvcc.GroupID(1 + rng.IntN(4)) {
				want[g+1] = &modelLog{}
				write(t, f, Change{Group: g + 1, Restart: &Position{}})
			}
			for range 150 {
				g := mvcc.GroupID(1 + rng.IntN(len(want)))
				oldest := f.segments[0].number
				count := len(f.segments)
				switch n := rng.IntN(20); {
				case n < 12:
					changes := []Change{want[g].change(rng, g)}
					if other := mvcc.GroupID(1 + rng.IntN(len(want))); rng.IntN(2) == 0 {
						changes = append(changes, want[other].change(rng, other))
					}
					write(t, f, changes...)
				case n < 18:
					require.NoError(t, f.Write([]Change{want[g].truncate(rng, g)}, rng.IntN(3) == 0))
				case n < 19:
					before := want.String()
					// An unsynced write survives whole or not at all.
					after := model{}
					for g, l := range want {
						after[g] = &modelLog{l.truncated, l.hardState, slices.Clone(l.entries)}
					}
					change := after[g].change(rng, g)
					require.NoError(t, f.Write([]Change{change}, false))
					fs = fs.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 25 * rng.IntN(5), RNG: rng})
					require.NoError(t, f.Close())
					f = openFiles(t, fs, 128<<10)
					for g, l := range want { // Repeat the truncations, which the crash may have lost.
						require.NoError(t, f.Write([]Change{{Group: g, Truncate: &l.truncated}}, false))
					}
					if got := render(t, f); got != before {
						require.Equal(t, after.String(), got)
						want = after
					} else {
						lost++
					}
					continue
				default:
					require.NoError(t, f.Close())
					f = openFiles(t, fs, 128<<10)
					for g, l := range want {
						require.NoError(t, f.Write([]Change{{Group: g, Truncate: &l.truncated}}, false))
					}
				}
				require.Equal(t, want.String(), render(t, f))
				if f.segments[0].number > oldest {
					if len(f.segments) >= count {
						overwritten++
					} else {
						removed++
					}
				}
			}
			require.NoError(t, f.Close())
		})
	}
	require.Greater(t, overwritten, 30)
	require.Positive(t, removed)
	require.Greater(t, lost, 10)
}

// TestCrashAnywhere simulates a power failure before every disk operation. Some failures happen while an earlier write
// is still unsynced. Each write must survive whole or not at all.
func TestCrashAnywhere(t *testing.T) {
	const segmentBytes = 16 << 10
	rng := rand.New(rand.NewPCG(1, 0))
	mem := engine.NewCrashableMem()
	want := model{1: {}, 2: {}}
	may := []string{""} // the acceptable states after a crash
	crashes := 0
	written := map[int]int{}
	renames := 0
	check := func(fs *engine.MemFS, what string) {
		f := openFiles(t, fs, segmentBytes)
		defer func() { require.NoError(t, f.Close()) }()
		for g, l := range want {
			if slices.Contains(f.Groups(), g) {
				require.NoError(t, f.Write([]Change{{Group: g, Truncate: &Position{l.truncated.Index, l.truncated.Term}}}, false))
			}
		}
		i := slices.Index(may, render(t, f))
		require.GreaterOrEqual(t, i, 0, "%s: %q is none of %q", what, render(t, f), may)
		written[i]++
		// The recovered state survives another crash.
		fs = fs.CrashClone(engine.CrashCloneCfg{})
		again := openFiles(t, fs, segmentBytes)
		for g, l := range want {
			if slices.Contains(again.Groups(), g) {
				require.NoError(t, again.Write([]Change{{Group: g, Truncate: &Position{l.truncated.Index, l.truncated.Term}}}, false))
			}
		}
		require.Equal(t, may[i], render(t, again), what)
		require.NoError(t, again.Close())
	}
	crashing := false
	faulty := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if !crashing || op.Kind == errorfs.OpFileReadAt || op.Kind == errorfs.OpFileRead {
			return nil
		}
		if op.Kind == errorfs.OpRename {
			renames++
		}
		for _, kept := range []int{0, 50, 100} {
			crashes++
			check(mem.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: rng}), fmt.Sprint(op.Kind, " ", op.Path, " ", kept, "%"))
		}
		return nil
	}))
	f := openFiles(t, faulty, segmentBytes)
	write(t, f, Change{Group: 1, Restart: &Position{}}, Change{Group: 2, Restart: &Position{}})
	may = []string{want.String()}
	for i := range 120 {
		g := mvcc.GroupID(1 + i%2)
		if f.w.offset >= segmentBytes && len(may) == 1 && i%2 == 0 {
			// The next entry will start a new segment. First truncate all logs without a sync, so that the truncations
			// are not yet on disk when that entry is written.
			for g, l := range want {
				l.truncated = Position{l.last(), 1}
				l.entries = nil
				upTo := l.truncated
				require.NoError(t, f.Write([]Change{{Group: g, Truncate: &upTo}}, false))
			}
			may = []string{want.String()}
		}
		if i%5 == 4 && len(may) == 1 {
			require.NoError(t, f.Write([]Change{want[g].truncate(rng, g)}, false))
			may = []string{want.String()}
			continue
		}
		changes := []Change{{Group: g, Entries: []*raftpb.Entry{entry(want[g].last()+1, 1, fmt.Sprintf("%010d%s", i, strings.Repeat("x", rng.IntN(3000))))}}}
		want[g].entries = append(want[g].entries, changes[0].Entries...)
		may = append(may, want.String())
		crashing = true
		sync := i%3 > 0
		require.NoError(t, f.Write(changes, sync))
		crashing = false
		if sync {
			may = may[len(may)-1:]
		}
	}
	require.NoError(t, f.Close())
	require.Greater(t, crashes, 500)
	require.Greater(t, renames, 3, "no segment was overwritten")
	require.Positive(t, written[0])
	require.Positive(t, written[1])
}

// TestKilledThenPowerLost checks that Open syncs the entries that it finds. An entry that was written without a sync
// must survive a power loss after the log is reopened.
func TestKilledThenPowerLost(t *testing.T) {
	fs := engine.NewCrashableMem()
	f := openFiles(t, fs, 1<<20)
	write(t, f, Change{Group: 1, Restart: &Position{}})
	require.NoError(t, f.Write([]Change{{Group: 1, Entries: []*raftpb.Entry{entry(1, 1, "a")}}}, false))
	require.NoError(t, f.Close())
	f = openFiles(t, fs, 1<<20)
	require.Equal(t, "1(0.0 ) 1.1 a\n", render(t, f))
	lost := openFiles(t, fs.CrashClone(engine.CrashCloneCfg{}), 1<<20)
	require.Equal(t, "1(0.0 ) 1.1 a\n", render(t, lost))
	require.NoError(t, errors.Join(f.Close(), lost.Close()))
}

// cachedFS imitates Linux after a failed sync: the data remains readable from the cache, but later syncs do not write
// it to disk.
type cachedFS struct {
	*engine.MemFS
	failing bool
	// disk is the durable content of the only file. dirty holds the byte ranges that the next sync will write.
	disk  []byte
	dirty [][2]int64
}

func (c *cachedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (engine.File, error) {
	f, err := c.MemFS.OpenReadWrite(name, category, opts...)
	return &cachedFile{f, c}, err
}

type cachedFile struct {
	engine.File
	fs *cachedFS
}

func (f *cachedFile) WriteAt(p []byte, offset int64) (int, error) {
	f.fs.dirty = append(f.fs.dirty, [2]int64{offset, offset + int64(len(p))})
	return f.File.WriteAt(p, offset)
}

func (f *cachedFile) SyncData() error { return f.Sync() }

func (f *cachedFile) Sync() error {
	dirty := f.fs.dirty
	f.fs.dirty = nil
	if f.fs.failing {
		return errors.New("injected sync error")
	}
	for _, d := range dirty {
		f.fs.disk = append(f.fs.disk, make([]byte, max(0, d[1]-int64(len(f.fs.disk))))...)
		if _, err := f.ReadAt(f.fs.disk[d[0]:d[1]], d[0]); err != nil {
			return err
		}
	}
	return nil
}

// TestSyncFailedThenPowerLost reopens the log after a failed sync has left an entry only in the page cache. Raft treats
// every loaded entry as durable, so the entry must now survive a power loss.
func TestSyncFailedThenPowerLost(t *testing.T) {
	fs := &cachedFS{MemFS: engine.NewMem()}
	require.NoError(t, fs.MkdirAll(testDir, 0o700))
	failed := make(chan error, 1)
	f, err := Open(Config{Dir: testDir, FS: fs, Fatal: func(err error) { failed <- err }})
	require.NoError(t, err)
	write(t, f, Change{Group: 1, Restart: &Position{}})
	fs.failing = true
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = f.Write([]Change{{Group: 1, Entries: []*raftpb.Entry{entry(1, 1, strings.Repeat("a", 2*readBytes))}}}, true)
		t.Error("Write returned after a failed sync")
	}()
	<-ended
	require.ErrorContains(t, <-failed, "injected sync error")
	require.NoError(t, f.Close())

	fs.failing = false
	f = openFiles(t, fs, 0)
	found := render(t, f)
	require.Equal(t, "1(0.0 ) 1.1 aaaaaaaaaa\n", found)
	lost := engine.NewMem()
	require.NoError(t, lost.MkdirAll(testDir, 0o700))
	file, err := lost.Create(f.path(f.segments[0]), "test")
	require.NoError(t, err)
	_, err = file.Write(fs.disk)
	require.NoError(t, errors.Join(err, file.Close(), f.Close()))
	f = openFiles(t, lost, 0)
	require.Equal(t, found, render(t, f))
	require.NoError(t, f.Close())
}

// writeSmallLog creates a small log. It returns the path of the file, and the offset at which each entry's record ends.
func writeSmallLog(t *testing.T, fs engine.FS) (path string, ends []int64) {
	t.Helper()
	f := openFiles(t, fs, 1<<20)
	write(t, f, Change{Group: 1, Restart: &Position{}}, Change{Group: 2, Restart: &Position{7, 2}})
	for i := range uint64(6) {
		write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(i+1, 1, fmt.Sprint("value ", i))}, HardState: []byte("hard")})
		ends = append(ends, f.w.offset)
	}
	path = f.path(f.segments[0])
	require.NoError(t, f.Close())
	return path, ends
}

// TestFlippedBytes changes one byte at a time. The damage is detected, except in the last record, which a crash may
// have torn.
func TestFlippedBytes(t *testing.T) {
	fs := engine.NewMem()
	path, ends := writeSmallLog(t, fs)
	f := openFiles(t, fs, 1<<20)
	want := render(t, f)
	require.NoError(t, f.Close())
	file, err := fs.OpenReadWrite(path, "test")
	require.NoError(t, err)
	defer func() { require.NoError(t, file.Close()) }()
	flip := func(at int64) {
		var b [1]byte
		_, err := file.ReadAt(b[:], at)
		require.NoError(t, err)
		b[0] ^= 0x10
		_, err = file.WriteAt(b[:], at)
		require.NoError(t, err)
	}
	for at := range ends[5] + 100 {
		flip(at)
		f, err := Open(Config{Dir: testDir, FS: fs, ReadOnly: true})
		if at < ends[4] {
			require.ErrorContains(t, err, "is damaged: wrong checksum at byte ", "byte %d", at)
		} else {
			require.NoError(t, err)
			if at < ends[5] {
				require.Equal(t, strings.Replace(want, " 6.1 value 5", "", 1), render(t, f), "byte %d", at)
			} else {
				require.Equal(t, want, render(t, f))
			}
			require.NoError(t, f.Close())
		}
		flip(at)
	}
}

// TestFilesMissing checks that Open fails if a needed segment is missing. An obsolete segment may be missing.
func TestFilesMissing(t *testing.T) {
	fs := engine.NewMem()
	f := openFiles(t, fs, 4<<10)
	write(t, f, Change{Group: 1, Restart: &Position{}})
	for i := range uint64(40) {
		write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(i+1, 1, strings.Repeat("x", 1000))}})
	}
	var paths []string
	for _, s := range f.segments {
		paths = append(paths, f.path(s))
	}
	require.Greater(t, len(paths), 5)
	require.NoError(t, f.Close())
	for i, path := range paths {
		require.NoError(t, fs.Rename(path, "kept"))
		_, err := Open(Config{Dir: testDir, FS: fs, ReadOnly: true})
		if i < len(paths)-1 { // The loss of the newest segment cannot be detected.
			require.ErrorContains(t, err, "missing", path)
		}
		require.NoError(t, fs.Rename("kept", path))
	}
	f = openFiles(t, fs, 4<<10)
	write(t, f, Change{Group: 1, Truncate: &Position{39, 1}})
	want := render(t, f)
	require.Equal(t, "1(39.1 ) 40.1 xxxxxxxxxx\n", want)
	require.Equal(t, spareSegments, f.countObsolete())
	paths = nil
	for _, s := range f.segments[:spareSegments] {
		paths = append(paths, f.path(s))
	}
	require.NoError(t, f.Close())
	for _, i := range []int{1, 0, 3, 2} {
		require.NoError(t, fs.Remove(paths[i]))
		f = openFiles(t, fs, 4<<10)
		require.Equal(t, want, render(t, f))
		require.NoError(t, f.Close())
	}
}

// TestCorruptOverwriteAtSegmentEnd overwrites a log entry, and then corrupts the record that holds the new entry. That
// record is the last in its segment, so the corruption looks like a harmless torn write. Open must detect the loss from
// the next segment, which states where the log ended.
func TestCorruptOverwriteAtSegmentEnd(t *testing.T) {
	fs := engine.NewMem()
	f := openFiles(t, fs, 1<<20)
	write(t, f, Change{Group: 1, Restart: &Position{}})
	write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(1, 1, "a"), entry(2, 1, "b")}})
	at := f.w.offset
	write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(2, 2, "c")}})
	f.cfg.SegmentBytes = 1 // Force a new segment.
	write(t, f, Change{Group: 1, HardState: []byte("h")})
	require.Len(t, f.segments, 2)
	path := f.path(f.segments[0])
	require.NoError(t, f.Close())
	file, err := fs.OpenReadWrite(path, "test")
	require.NoError(t, err)
	_, err = file.WriteAt([]byte("damaged"), at+20)
	require.NoError(t, err)
	require.NoError(t, file.Close())
	_, err = Open(Config{Dir: testDir, FS: fs, ReadOnly: true})
	require.ErrorContains(t, err, "one file ends at entry 2 of term 1, but the next file expects it to end at entry 2 of term 2")
}

// TestOversizedChangeIsRefused writes a change that does not fit the format. Write must refuse the change and write
// nothing.
func TestOversizedChangeIsRefused(t *testing.T) {
	f := openFiles(t, engine.NewMem(), 1<<20)
	err := f.Write([]Change{{Group: 1, Restart: &Position{}, HardState: make([]byte, 1<<16)}}, true)
	require.EqualError(t, err, "raftlog: the raft HardState is too large (65536 bytes)")
	require.Empty(t, f.Groups())
	require.NoError(t, f.Close())
}

// TestEmptyChange checks that an empty change leaves a log as it is.
func TestEmptyChange(t *testing.T) {
	f := openFiles(t, engine.NewMem(), 1<<20)
	write(t, f, Change{Group: 1, Restart: &Position{}, Entries: []*raftpb.Entry{entry(1, 1, "a")}})
	want := render(t, f)
	for _, sync := range []bool{true, false} {
		require.NoError(t, f.Write([]Change{{Group: 1}}, sync))
		require.Equal(t, want, render(t, f))
	}
	require.NoError(t, f.Close())
}

// TestIdleGroupDoesNotPinSegments checks that a few entries of an idle group do not pin old segments.
func TestIdleGroupDoesNotPinSegments(t *testing.T) {
	fs := engine.NewCrashableMem()
	f := openFiles(t, fs, 4<<10)
	write(t, f, Change{Group: 1, Restart: &Position{}}, Change{Group: 2, Restart: &Position{}}, Change{Group: 3, Restart: &Position{}})
	write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(1, 1, "a"), entry(2, 1, "b"), entry(3, 2, "c")}, HardState: []byte("h")})
	write(t, f, Change{Group: 3, Entries: []*raftpb.Entry{entry(1, 5, "x")}})
	for i := range uint64(100) {
		write(t, f, Change{Group: 2, Entries: []*raftpb.Entry{entry(i+1, 1, strings.Repeat("x", 1000))}})
		require.NoError(t, f.Write([]Change{{Group: 2, Truncate: &Position{i + 1, 1}}}, false))
		require.LessOrEqual(t, len(f.segments), spareSegments+minCopyAge+1)
		require.LessOrEqual(t, f.PinnedBytes(1, 1), int64(minCopyAge*(5<<10)))
		if i == 50 {
			require.NoError(t, f.Write([]Change{{Group: 1, Truncate: &Position{1, 1}}}, false))
		}
	}
	write(t, f, Change{Group: 2, HardState: []byte("h")})
	const want = "1(1.1 h) 2.1 b 3.2 c\n2(100.1 h)\n3(0.0 ) 1.5 x\n"
	require.Equal(t, want, render(t, f))
	require.NoError(t, f.Close())
	f = openFiles(t, fs.CrashClone(engine.CrashCloneCfg{}), 4<<10)
	require.Equal(t, want, render(t, f))
	require.NoError(t, f.Close())
}

// TestReadWhileOthersWrite checks that a slow read does not block writers. The segment being read must not be
// overwritten, even if it becomes obsolete.
func TestReadWhileOthersWrite(t *testing.T) {
	reading := make(chan struct{})
	goOn := make(chan struct{})
	f := openFiles(t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt {
			close(reading)
			<-goOn
		}
		return nil
	})), 4<<10)
	write(t, f, Change{Group: 1, Restart: &Position{}, Entries: []*raftpb.Entry{entry(1, 1, "old")}})
	read := make(chan error, 1)
	go func() {
		var data []byte
		err := f.Read(1, 1, 2, func(e *raftpb.Entry) bool {
			data = e.GetData()
			return true
		})
		if err == nil && string(data) != "old" {
			err = fmt.Errorf("the entry is %q", data)
		}
		read <- err
	}()
	<-reading
	for i := range uint64(100) {
		write(t, f, Change{Group: 1, Truncate: &Position{i + 1, 1}, Entries: []*raftpb.Entry{entry(i+2, 1, strings.Repeat("x", 1000))}})
	}
	require.EqualValues(t, 1, f.segments[0].number)
	close(goOn)
	require.NoError(t, <-read)
	write(t, f, Change{Group: 1, Truncate: &Position{101, 1}})
	require.LessOrEqual(t, len(f.segments), spareSegments+1)
	require.NoError(t, f.Close())
}

// TestDiskHangs checks that PinnedBytes, Load and Read return while another goroutine hangs in a file operation. Raft's
// heartbeat goroutine calls these methods.
func TestDiskHangs(t *testing.T) {
	var diskWorks atomic.Bool // File operations hang unless this is set.
	diskWorks.Store(true)
	hangs := make(chan errorfs.Op)
	goOn := make(chan struct{})
	f := openFiles(t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if !diskWorks.Load() {
			hangs <- op
			<-goOn
		}
		return nil
	})), 4<<10)
	write(t, f, Change{Group: 1, Restart: &Position{}, Entries: []*raftpb.Entry{entry(1, 1, "")}})
	diskWorks.Store(false)
	const kept = 40
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := uint64(2); i <= 3*kept; i++ {
			c := Change{Group: 1, Entries: []*raftpb.Entry{entry(i, 1, strings.Repeat("x", 1000))}}
			if i%kept == 0 { // Free more segments at once than the log keeps for reuse.
				c.Truncate = &Position{i - 1, 1}
			}
			if err := f.Write([]Change{c}, true); err != nil {
				t.Error(err)
			}
			if err := f.Read(1, i, i+1, func(*raftpb.Entry) bool { return true }); err != nil {
				t.Error(err)
			}
		}
	}()
	ask := func() error {
		f.PinnedBytes(1, 1)
		last := uint64(0)
		if _, _, err := f.Load(1, func(p Position, _ int) error {
			last = p.Index
			return nil
		}); err != nil {
			return err
		}
		return f.Read(1, last, last+1, func(*raftpb.Entry) bool { return true })
	}
	seen := map[errorfs.OpKind]int{}
	for {
		select {
		case <-done:
			for _, kind := range []errorfs.OpKind{errorfs.OpOpen, errorfs.OpOpenDir, errorfs.OpRename, errorfs.OpRemove, errorfs.OpFileWriteAt, errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileReadAt} {
				require.Positive(t, seen[kind], "operation %d", kind)
			}
			diskWorks.Store(true)
			require.NoError(t, f.Close())
			return
		case op := <-hangs:
			seen[op.Kind]++
			diskWorks.Store(true)
			answered := make(chan error, 1)
			go func() { answered <- ask() }()
			select {
			case err := <-answered:
				require.NoError(t, err)
			case <-time.After(time.Minute): //nolint:forbidigo // A timeout for a hung test.
				t.Fatalf("no answer while operation %d on %s hangs", op.Kind, op.Path)
			}
			diskWorks.Store(false)
			goOn <- struct{}{}
		}
	}
}

// FuzzSegment opens a segment file with arbitrary content.
func FuzzSegment(f *testing.F) {
	id := "ABCDEFGH"
	var w recordWriter
	mem := engine.NewMem()
	file, err := mem.Create("x", "test")
	require.NoError(f, err)
	w.file = file
	w.begin(0x4142434445464748)
	w.item(itemState, 1)
	w.position(Position{5, 1})
	w.position(Position{5, 1})
	w.hardState([]byte("h"))
	w.entry(1, entry(6, 1, "data"))
	require.NoError(f, w.end())
	sound := make([]byte, w.offset)
	r, err := mem.Open("x")
	require.NoError(f, err)
	_, err = r.ReadAt(sound, 0)
	require.NoError(f, err)
	f.Add(sound)
	f.Add([]byte(id))
	f.Add([]byte(id + "z\x00\x00\x00\x00"))
	f.Add([]byte(id + "e\x00\x01" + strings.Repeat("\xff", 25)))
	f.Fuzz(func(t *testing.T, content []byte) {
		fs := engine.NewMem()
		require.NoError(t, fs.MkdirAll(testDir, 0o700))
		file, err := fs.Create(testDir+"/0000000000000001-4142434445464748.log", "test")
		require.NoError(t, err)
		_, err = file.Write(slices.Clone(content))
		require.NoError(t, err)
		require.NoError(t, file.Close())
		remains := OpenRemains(Config{Dir: testDir, FS: fs}, func(error) {})
		for _, g := range remains.Groups() {
			_ = remains.Each(g, remains.Last(g)-1, func(e *raftpb.Entry) error {
				require.Contains(t, string(content), string(e.GetData()))
				return nil
			})
		}
		require.NoError(t, remains.Close())
		files, err := Open(Config{Dir: testDir, FS: fs, Fatal: func(err error) { t.Error(err) }})
		if err != nil {
			return
		}
		render(t, files)
		require.NoError(t, files.Write([]Change{{Group: 9, Restart: &Position{}}}, true))
		require.NoError(t, files.Close())
		files, err = Open(Config{Dir: testDir, FS: fs, ReadOnly: true})
		require.NoError(t, err)
		require.Contains(t, render(t, files), "9(0.0 )")
		require.NoError(t, files.Close())
	})
}

// TestReplacedEntriesDoNotPinSegments checks that the replaced entries of an idle group do not pin old segments.
func TestReplacedEntriesDoNotPinSegments(t *testing.T) {
	f := openFiles(t, engine.NewMem(), 4<<10)
	write(t, f, Change{Group: 1, Restart: &Position{}}, Change{Group: 2, Restart: &Position{}})
	for i := range uint64(20) {
		write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(i+1, 1, "of a leader that has lost")}})
	}
	write(t, f, Change{Group: 1, Entries: []*raftpb.Entry{entry(5, 2, "of the next one")}})
	require.NoError(t, f.Write([]Change{{Group: 1, Truncate: &Position{5, 2}}}, false))
	for i := range uint64(100) {
		write(t, f, Change{Group: 2, Entries: []*raftpb.Entry{entry(i+1, 1, strings.Repeat("x", 1000))}})
		require.NoError(t, f.Write([]Change{{Group: 2, Truncate: &Position{i + 1, 1}}}, false))
	}
	require.LessOrEqual(t, len(f.segments), spareSegments+1)
	require.NoError(t, f.Close())
}
