package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// The names of the objects and directories in a repository. They are part of the file format.
const (
	labelName      = "REPOSITORY"
	backupsName    = "backups"
	filesName      = "files"
	changesName    = "changes"
	rehearsalsName = "rehearsals"

	manifestSuffix = ".json"
)

// maxManifestBytes bounds the size of a manifest. It is enough for a million files.
const maxManifestBytes = 256 << 20

// Config describes the location and the encryption key of a repository.
type Config struct {
	// Store holds the repository. If Store is nil, the repository is the directory Dir on FS.
	Store Store
	Dir   string
	// FS defaults to the operating system's file system. On any other FS the directory is not locked.
	FS engine.FS
	// Key is nil for a repository that is not encrypted.
	Key *Key
	// RequireKey makes [OpenOrCreate] refuse to create a repository without a key. An existing one needs none.
	RequireKey bool
	// Clock defaults to the system clock.
	Clock clock.Clock
}

// Repository is an open repository. It holds no resources, and its methods may be called concurrently.
type Repository struct {
	store Store
	key   *Key
	clock clock.Clock
	// encoders and decoders hold idle zstd encoders and decoders for reuse, because each one allocates megabytes.
	encoders, decoders sync.Pool
}

// label is the content of the file named REPOSITORY.
type label struct {
	Format int `json:"format"`
	// KeyCheck is an empty message encrypted with the repository's key. Open decrypts it to check the key.
	KeyCheck []byte `json:"key_check,omitempty"`
}

const (
	plainFormat     = 1
	encryptedFormat = 2
	// maxLabelBytes has room for the largest header that age accepts. Each post-quantum key takes 2 KiB.
	maxLabelBytes = 4 << 20
)

// MismatchError means that the directory or bucket is not a usable repository, or that the encryption key is wrong.
// Retrying does not help.
type MismatchError struct{ error }

// Open opens an existing repository.
func Open(ctx context.Context, cfg Config) (*Repository, error) { return open(ctx, cfg, false) }

// OpenOrCreate opens a repository, and creates it if the store is empty.
func OpenOrCreate(ctx context.Context, cfg Config) (*Repository, error) { return open(ctx, cfg, true) }

func open(ctx context.Context, cfg Config, mayMake bool) (*Repository, error) {
	r := &Repository{store: cfg.Store, key: cfg.Key, clock: cmp.Or[clock.Clock](cfg.Clock, clock.Real{})}
	switch {
	case r.store != nil:
	case cfg.Dir == "":
		return nil, errors.New("no repository specified; set --repository")
	case cfg.FS == nil:
		r.store = &directory{fs: engine.OSFS(), root: cfg.Dir, clock: r.clock, useFlock: true}
	default:
		r.store = &directory{fs: cfg.FS, root: cfg.Dir, clock: r.clock}
	}
	err := r.readLabel(ctx)
	switch {
	case !errors.Is(err, fs.ErrNotExist):
	case mayMake:
		err = r.initialize(ctx, cfg.RequireKey)
	default:
		err = fmt.Errorf("%s is not a backup repository: the file %s is missing", r, labelName)
	}
	if err != nil {
		return nil, err
	}
	return r, nil
}

// String returns the repository's name, for use in messages.
func (r *Repository) String() string { return r.store.String() }

// IsEncrypted reports whether the repository has a key.
func (r *Repository) IsEncrypted() bool { return r.key != nil }

// CheckCanRestore returns an error if the repository was opened with a key that cannot decrypt its data.
func (r *Repository) CheckCanRestore() error {
	if r.key.IsWriteOnly() {
		return errors.New("--encryption-key-file begins with a public key, so it can only write backups: use the file that has the private key")
	}
	return nil
}

// plain returns a copy of r that does not encrypt or decrypt.
func (r *Repository) plain() *Repository { return &Repository{store: r.store, clock: r.clock} }

// readLabel reads the REPOSITORY file. It fails if the repository has an unsupported format or needs a different
// encryption key.
func (r *Repository) readLabel(ctx context.Context) error {
	content, err := r.plain().read(ctx, labelName, maxLabelBytes)
	if err != nil {
		return r.readError(err)
	}
	var l label
	if err := r.decodeLabel(content, &l); err != nil {
		return MismatchError{err}
	}
	if _, err := r.key.decrypt(bytes.NewReader(l.KeyCheck)); err == nil || len(l.KeyCheck) == 0 {
		return nil
	}
	// The label is never rewritten, so it knows only the first key. After a rotation, the manifests know the new one.
	ids, err := r.IDs(ctx)
	if err != nil {
		return err
	}
	for _, id := range slices.Backward(ids) {
		if err := r.get(ctx, manifestName(id), func(io.Reader) error { return nil }); !r.isObjectFault(ctx, err) {
			return err
		}
	}
	return MismatchError{fmt.Errorf("--encryption-key-file does not contain the key of repository %s", r)}
}

func (r *Repository) decodeLabel(content []byte, l *label) error {
	switch err := json.Unmarshal(content, l); {
	case err != nil || l.Format < plainFormat:
		return fmt.Errorf("%s is damaged: replace it with {\"format\":%d}, or with {\"format\":%d} if the repository is encrypted",
			r.nameOf(labelName), plainFormat, encryptedFormat)
	case l.Format > encryptedFormat:
		return fmt.Errorf("repository %s has format %d, but this binary supports only formats up to %d: use a newer pebbledash", r, l.Format, encryptedFormat)
	case l.Format == plainFormat && r.key != nil:
		return fmt.Errorf("repository %s is not encrypted: omit --encryption-key-file, or use a new repository", r)
	case l.Format == encryptedFormat && r.key == nil:
		return fmt.Errorf("repository %s is encrypted: set --encryption-key-file", r)
	}
	return nil
}

// LocksName is the directory of the locks in a bucket. It is part of the file format.
const LocksName = "locks"

// ownNamesPattern returns a pattern for the file names that Pebbledash itself creates in a repository, in this or
// earlier releases. The pattern does not cover segments; use parseSegment for those.
func ownNamesPattern() *regexp.Regexp {
	const (
		random     = `[A-Z2-7]{26}`        // from rand.Text
		id         = `\d{8}T\d{6}\.\d{3}Z` // see idLayout
		sum        = `[0-9a-f]{64}`
		manifest   = id + `\` + manifestSuffix
		generation = `(` + generationSeparator + `(` + firstGeneration + `|` + id + `))?`
	)
	return regexp.MustCompile(`^(` + strings.Join([]string{
		labelName,
		lockName,
		regexp.QuoteMeta(createLockName),
		LocksName + `/(` + string(ToCreate) + `|` + string(ToPrune) + `|released)-` + random + `(\.\d+)?`,
		rehearsalsName + `/([0-9a-f]{12}|` + id + `)/` + id,
		backupsName + `/` + manifest,
		filesName + `/[0-9a-f]{2}/` + sum + generation,
		filesName + `/increments/` + incrementPrefix + `[a-z2-7]{26}` + generation,
		tempName + `/(` + segmentTempPrefix + `)?` + random,
		// An older release (commit c6eac26) uses these names for temporary files.
		tempName + `/(` + labelName + `|` + manifest + `|\d+-` + sum + `)`,
	}, `|`) + `)$`)
}

// initialize creates the repository by writing its REPOSITORY file. It fails if the directory or bucket contains
// unrelated files.
func (r *Repository) initialize(ctx context.Context, requireKey bool) error {
	// Check that every existing file has a name that Pebbledash itself could have created.
	ownNames := ownNamesPattern()
	hasLabel := false
	err := r.store.List(ctx, "", func(name string, _ int64) error {
		hasLabel = hasLabel || name == labelName
		if _, isSegment := parseSegment(name, 0); isSegment || ownNames.MatchString(name) {
			return nil
		}
		return MismatchError{fmt.Errorf("the location is neither empty nor a backup repository (it contains %s): "+
			"choose an empty directory or prefix", name)}
	})
	if hasLabel && err == nil {
		// The REPOSITORY file already exists, so read it instead of writing a new one. Overwriting it could change
		// which encryption key the repository expects.
		return r.readLabel(ctx)
	}
	if err == nil && requireKey && r.key == nil {
		err = MismatchError{errors.New("backups contain all Secrets, so a new repository needs a key: make one with " +
			`"pebbledash backup keygen" and set --encryption-key-file, or set --allow-unencrypted`)}
	}
	l := label{Format: plainFormat}
	if r.key != nil && err == nil {
		l.Format = encryptedFormat
		l.KeyCheck, err = encryptMessage(nil, r.key.recipients)
	}
	var content []byte
	if err == nil {
		content, err = json.Marshal(l)
	}
	if err == nil {
		err = r.plain().write(ctx, labelName, append(content, '\n'))
	}
	if err != nil {
		return fmt.Errorf("cannot create repository %s: %w", r, err)
	}
	return nil
}

// Lock locks the repository. It returns ErrInUse if a conflicting lock is held (see [LockPurpose]).
//
// NB: S3 repositories ignore read locks. So [Repository.Prune] can delete a backup there while it is being read.
func (r *Repository) Lock(ctx context.Context, use LockPurpose) (Lock, error) {
	lock, err := r.store.Lock(ctx, use)
	if err != nil {
		return nil, fmt.Errorf("cannot lock repository %s: %w", r, err)
	}
	return lock, nil
}

func manifestName(id string) string { return path.Join(backupsName, id+manifestSuffix) }

// IDs returns the IDs of the backups, the oldest first.
func (r *Repository) IDs(ctx context.Context) (ids []string, err error) {
	err = r.store.List(ctx, backupsName, func(name string, _ int64) error {
		if id, ok := strings.CutSuffix(path.Base(name), manifestSuffix); ok && name == manifestName(id) {
			ids = append(ids, id)
		}
		return nil
	})
	if err != nil {
		return nil, r.readError(err)
	}
	slices.Sort(ids)
	return ids, nil
}

// Manifest reads the manifest of a backup.
func (r *Repository) Manifest(ctx context.Context, id string) (*Manifest, error) {
	content, err := r.read(ctx, manifestName(id), maxManifestBytes)
	if errors.Is(err, ErrArchived) {
		err = damagedError{err} // Callers skip this backup, and can still use the others.
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the manifest of backup %s: %w", id, err)
	}
	m, err := decodeManifest(content)
	if err == nil && m.ID != id {
		err = fmt.Errorf("the manifest has the wrong backup ID %q", m.ID)
	}
	if errors.Is(err, ErrNeedsUpgrade) {
		// Report the backup as damaged, so that callers skip it and can still use the other backups.
		return nil, damagedError{fmt.Errorf("cannot read backup %s: %w", id, err)}
	}
	if err != nil {
		return nil, damagedError{fmt.Errorf("the manifest of backup %s is damaged (%s): %w", id, r.nameOf(manifestName(id)), err)}
	}
	return m, nil
}

// Newest returns the newest backup whose manifest is intact, or nil. It returns an error if an S3 bucket lists a
// manifest but then answers "not found" for it.
func (r *Repository) Newest(ctx context.Context) (*Manifest, error) {
	ids, err := r.IDs(ctx)
	for _, id := range slices.Backward(ids) {
		// Skip a damaged manifest. In a local directory, also skip a manifest that has vanished since the listing.
		//
		// In a bucket, a vanished manifest is an error, because it is unsafe to return an older backup instead. The
		// next backup would reuse the older backup's files, which a concurrent Prune may be deleting.
		if m, err := r.Manifest(ctx, id); !isDamage(err) && (!errors.Is(err, fs.ErrNotExist) || r.store.LocksExpire()) {
			return m, err
		}
	}
	return nil, err
}

// storedFiles lists the files of all backups, by name.
func (r *Repository) storedFiles(ctx context.Context) (stored map[string]Object, err error) {
	stored = map[string]Object{}
	add := func(o Object) error {
		stored[o.Name] = o
		return nil
	}
	if lister, ok := r.store.(ObjectLister); ok {
		err = lister.ListObjects(ctx, filesName, add)
	} else {
		err = r.store.List(ctx, filesName, func(name string, size int64) error { return add(Object{Name: name, Size: size}) })
	}
	if err != nil {
		return nil, r.readError(err)
	}
	return stored, nil
}

// checkListed returns an error if the result of storedFiles shows that one of the files cannot be restored.
func (r *Repository) checkListed(stored map[string]Object, files ...File) error {
	for _, f := range files {
		switch o, ok := stored[f.object()]; {
		case !ok:
			return fmt.Errorf("%s is missing", r.nameOf(f.object()))
		case o.Archived:
			return fmt.Errorf("%s is archived", r.nameOf(o.Name))
		case r.key == nil && o.Size != f.Size, r.key != nil && o.Size < max(f.Size+1, f.Ciphertext.Size):
			return fmt.Errorf("%s has the wrong size", r.nameOf(o.Name))
		}
	}
	return nil
}
