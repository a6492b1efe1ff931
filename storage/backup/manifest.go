package backup

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/route"
)

// The format versions of manifests.
const (
	// basicFormat is the format of the first releases.
	basicFormat = 1
	// extendedFormat adds the fields Manifest.Increments and File.Generation. This format number makes older releases
	// reject the manifest. Otherwise they would ignore these fields, and delete the backup's files as unused.
	extendedFormat = 2
	// headFormat means that the files may hold head rows (storage/mvcc). Older releases would restore them, and then fail
	// to list keys.
	headFormat = 3
)

// Manifest describes a backup. It lists every file that the backup needs, so it does not depend on other manifests. Its
// JSON is part of the file format: fields may only be added.
type Manifest struct {
	Format int `json:"format"`
	// ID is the backup's name. IDs sort in the order in which the backups were added.
	ID string `json:"id"`
	// Time is when the backup was added to the repository, according to the clock of the process that added it.
	Time time.Time `json:"time"`
	// The next four fields describe the member that sent the backup.
	ClusterID string `json:"cluster_id"`
	MemberID  string `json:"member_id"`
	Member    string `json:"member"`
	Version   string `json:"version"`
	// Revision is the backup's revision. Compacted is the compacted revision, or 0.
	Revision  int64 `json:"revision"`
	Compacted int64 `json:"compacted"`
	// Routes is the cluster's encoded route.Table.
	Routes string `json:"routes"`
	// Alarms lists the active alarms, for information only. A restore reads the alarms from the backup's files.
	Alarms []string `json:"alarms,omitempty"`
	// BasedOn is the ID of the previous backup, for information only. It is empty for a repository's first backup.
	BasedOn string `json:"based_on,omitempty"`
	// NewBytes counts the bytes that this backup has added.
	NewBytes int64 `json:"new_bytes"`
	// Files are the files of a Pebble checkpoint, sorted by name.
	Files []File `json:"files"`

	// Line is the name of the unbroken sequence of revisions to which the backup belongs. Older releases leave Line,
	// Mark and MemberTime empty.
	Line string `json:"line,omitempty"`
	// LineBegan is the time of the line's first backup, which may have been pruned. Older releases leave it empty.
	LineBegan time.Time `json:"line_began,omitzero"`
	// KeyID is the [Key.ID] of the key that encrypts all of the backup's files. Older releases leave it empty.
	KeyID string `json:"key_id,omitempty"`
	// Mark identifies the backup's revision uniquely. A revision number is not enough, because a restored cluster
	// reuses revision numbers.
	Mark Mark `json:"mark,omitzero"`
	// MemberTime is when the backup was taken, according to the member's clock.
	MemberTime time.Time `json:"member_time,omitzero"`
	// Unconfirmed is true if the backup's data may be stale, for example because the member had no quorum.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// Lag is set for a backup of a mirror. MemberTime is then when it was last in step.
	Lag Lag `json:"lag,omitzero"`
	// Hash is the member's HashKV at Revision, or nil.
	Hash *Hash `json:"hash,omitempty"`
	// SteadyTime is the timestamp from which retention rules compute the backup's age. It advances by a limited amount
	// from one backup to the next, so that a clock jump cannot make all backups expire.
	SteadyTime time.Time `json:"steady_time,omitzero"`
	// Interval is the time since the previous backup.
	Interval time.Duration `json:"interval,omitempty"`
	// Policy is the retention of the follower that has added the backup, or nil.
	Policy *Policy `json:"policy,omitempty"`

	// Full describes the checkpoint on which an incremental backup is based.
	Full *Checkpoint `json:"full,omitempty"`
	// Increments lists the change sets that lead from the checkpoint to Revision, in order.
	Increments []File `json:"increments,omitempty"`
}

// Checkpoint describes the Pebble checkpoint in a backup's files. Writes continue during a backup, so the checkpoint
// may contain changes newer than Mark.Revision. A restore drops those changes.
type Checkpoint struct {
	Mark       Mark      `json:"mark"`
	Compacted  int64     `json:"compacted"`
	SteadyTime time.Time `json:"steady_time"`
}

// Hash is the result of etcd's HashKV.
type Hash struct {
	Sum       uint32 `json:"sum"`
	Compacted int64  `json:"compacted"`
}

// The kinds of backups.
const (
	KindFull        = "full"
	KindIncremental = "incremental"
)

// Kind returns KindFull or KindIncremental.
func (m *Manifest) Kind() string {
	if m.Full != nil {
		return KindIncremental
	}
	return KindFull
}

// Checkpoint returns the description of the Pebble checkpoint that m.Files holds.
func (m *Manifest) Checkpoint() Checkpoint {
	if m.Full != nil {
		return *m.Full
	}
	mark := m.Mark
	mark.Revision = m.Revision
	return Checkpoint{Mark: mark, Compacted: m.Compacted, SteadyTime: m.steadyTime()}
}

func (m *Manifest) steadyTime() time.Time { return cmp.Or(m.SteadyTime, m.Time) }

// Point returns the revision and time of the backup.
func (m *Manifest) Point() Point {
	// This time is compared with the times of segments, so truncate it to their precision.
	return Point{m.Revision, cmp.Or(m.MemberTime, m.Time).Truncate(time.Millisecond)}
}

func (m *Manifest) allFiles() []File { return slices.Concat(m.Files, m.Increments) }

// File is one file of a backup.
type File struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	SHA  Sum    `json:"sha256"`
	// Generation is a suffix of the file's name in an S3 bucket. A directory uses it only for a second encrypted copy.
	//
	// The suffix protects the uploads of an unfinished backup from [Repository.Prune], which can run concurrently if a
	// bucket's lock expires. Each new file takes the ID of the newest finished backup as its suffix, or firstGeneration
	// if there is none. If that name is taken, the suffix is a slightly later ID. Prune spares all files that carry the
	// newest backup's ID or a later one.
	Generation string `json:"generation,omitempty"`
	// Ciphertext describes the stored bytes of an encrypted file, so that a writer can check them without decrypting.
	Ciphertext Digest `json:"ciphertext,omitzero"`
}

// Digest is the size and the checksum of a sequence of bytes.
type Digest struct {
	Size int64 `json:"size"`
	SHA  Sum   `json:"sha256"`
}

const (
	// firstGeneration is the [File.Generation] of files written before the first backup exists. It sorts before all
	// backup IDs.
	firstGeneration = "0"
	// generationSeparator precedes File.Generation in the name under which a file is stored in the repository.
	generationSeparator = "_"
)

// incrementPrefix is the name prefix of the files in [Manifest.Increments]. The rest of each name is random.
const incrementPrefix = "increment-"

func (f File) isIncrement() bool { return strings.HasPrefix(f.Name, incrementPrefix) }

// object returns the file's name in the repository. Subdirectories keep any one directory from growing too large.
func (f File) object() string {
	name := f.SHA.String()
	dir := name[:2]
	if f.isIncrement() {
		dir = "increments"
		name = f.Name
	}
	if f.Generation != "" {
		name += generationSeparator + f.Generation
	}
	return path.Join(filesName, dir, name)
}

// Sum is the SHA-256 of a file's content.
type Sum [sha256.Size]byte

// String returns the sum in hexadecimal.
func (s Sum) String() string { return hex.EncodeToString(s[:]) }

// MarshalText implements encoding.TextMarshaler.
func (s Sum) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *Sum) UnmarshalText(text []byte) error {
	if len(text) != hex.EncodedLen(len(s)) {
		return fmt.Errorf("a checksum has %d characters, expected 64 hexadecimal digits", len(text))
	}
	_, err := hex.Decode(s[:], text)
	return err
}

// Bytes returns the total size of the backup's checkpoint files and incremental changes.
func (m *Manifest) Bytes() int64 { return sizeOf(m.Files) + sizeOf(m.Increments) }

func sizeOf(files []File) (n int64) {
	for _, f := range files {
		n += f.Size
	}
	return n
}

// leastFormat returns the lowest manifest format version that supports all the fields that m uses.
func (m *Manifest) leastFormat() int {
	if m.Full != nil || slices.ContainsFunc(m.Files, func(f File) bool { return f.Generation != "" }) {
		return extendedFormat
	}
	return basicFormat
}

// ErrNeedsUpgrade means that a manifest is intact, but was written in a newer format.
var ErrNeedsUpgrade = errors.New("the backup needs a newer version of pebbledash")

// check validates the manifest.
func (m *Manifest) check() error {
	switch {
	case m.Format > headFormat:
		return fmt.Errorf("the manifest has format %d, but this binary supports only formats up to %d: %w",
			m.Format, headFormat, ErrNeedsUpgrade)
	case m.Format < m.leastFormat() || (m.Full != nil) != (len(m.Increments) > 0):
		return fmt.Errorf("inconsistent manifest (format %d, %d increments)",
			m.Format, len(m.Increments))
	case m.Line != "" && !isLine(m.Line):
		return fmt.Errorf("the manifest's field \"line\" is not a valid ID: %q", m.Line)
	case m.Line != "" && m.Mark.Revision != m.Revision:
		return fmt.Errorf("the manifest gives two different revisions for the backup: %d and %d", m.Revision, m.Mark.Revision)
	case m.Revision < 1 || m.Compacted < 0 || m.Compacted > m.Revision:
		return fmt.Errorf("the manifest's revision (%d) must be positive, "+
			"and its compacted revision (%d) must be between 0 and that revision", m.Revision, m.Compacted)
	case len(m.Files) == 0:
		return errors.New("the manifest lists no files")
	}
	if _, err := route.Decode(m.Routes); err != nil {
		return err
	}
	seen := map[string]bool{}
	for _, f := range m.allFiles() {
		if err := f.check(); err != nil {
			return err
		}
		if seen[f.Name] {
			return fmt.Errorf("the manifest lists file %q twice", f.Name)
		}
		seen[f.Name] = true
	}
	return nil
}

// check rejects a negative size, and names that could escape from a directory.
func (f File) check() error {
	if f.Name == "" || f.Name == "." || f.Name == ".." || strings.ContainsAny(f.Name+f.Generation, "/\\\x00") || f.Size < 0 {
		return fmt.Errorf("invalid file entry (name %q, size %d): want a plain file name and a non-negative size",
			f.Name, f.Size)
	}
	return nil
}

// sumPrefix is the prefix of a manifest file's last line, which holds the checksum of the preceding JSON:
//
//	{...}
//	sha256:0123...
const sumPrefix = "sha256:"

func (m *Manifest) encode() ([]byte, error) {
	body, err := json.MarshalIndent(m, "", " ")
	if err != nil {
		return nil, err
	}
	body = append(body, '\n')
	return fmt.Appendf(body, "%s%v\n", sumPrefix, Sum(sha256.Sum256(body))), nil
}

func decodeManifest(content []byte) (*Manifest, error) {
	body := content
	last := []byte(nil)
	if n := len(content); n > 0 && content[n-1] == '\n' {
		at := bytes.LastIndexByte(content[:n-1], '\n') + 1
		body = content[:at]
		last = content[at : n-1]
	}
	text, ok := strings.CutPrefix(string(last), sumPrefix)
	var sum Sum
	if !ok || sum.UnmarshalText([]byte(text)) != nil {
		return nil, errors.New("the file is cut short: its last line is not a checksum")
	}
	if sum != sha256.Sum256(body) {
		return nil, errors.New("the file does not match the checksum in its last line")
	}
	m := new(Manifest)
	if err := json.Unmarshal(body, m); err != nil {
		return nil, err
	}
	return m, m.check()
}
