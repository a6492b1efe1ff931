package engine

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/cockroachkvs"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// setTableOptions sets the format of the SSTables that Pebble and TableWriter write.
func setTableOptions(opts *pebble.Options) {
	opts.Comparer = &cockroachkvs.Comparer
	opts.KeySchema = cockroachkvs.KeySchema.Name
	opts.KeySchemas = sstable.MakeKeySchemas(&cockroachkvs.KeySchema)
	// Use 32 MiB SSTables, because Pebble's default of 2 MiB causes 20% more disk writes. Small SSTables lead to many
	// small blob files, which Pebble then has to rewrite.
	for i := range opts.TargetFileSizes {
		opts.TargetFileSizes[i] = 32 << 20
	}
	for i := range opts.Levels {
		opts.Levels[i].BlockSize = 8 << 10
		opts.Levels[i].IndexBlockSize = 64 << 10
		opts.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		opts.Levels[i].FilterType = pebble.TableFilter
		// Compared with Snappy, which is Pebble's default, this compression makes Kubernetes objects a tenth smaller
		// and decompresses twice as fast.
		opts.Levels[i].Compression = func() *sstable.CompressionProfile { return sstable.FastestCompression }
	}
}

// packedBlockBytes is the block size if Config.Packed is set. Large blocks compress well, but reading one row
// decompresses a whole block.
const packedBlockBytes = 128 << 10

// setPackedOptions implements Config.Packed: it selects strong compression, and avoids LSM compactions.
func setPackedOptions(opts *pebble.Options) {
	for i := range opts.Levels {
		opts.Levels[i].BlockSize = packedBlockBytes
		// FastCompression shrinks the data 20-fold. Zstandard reaches 30-fold, but takes four times as long.
		opts.Levels[i].Compression = func() *sstable.CompressionProfile { return sstable.FastCompression }
	}
	// Set very high thresholds to avoid LSM compactions, which would compress the data again.
	opts.L0CompactionThreshold = 1 << 10
	opts.L0CompactionFileThreshold = 1 << 16
	opts.L0StopWritesThreshold = 1 << 20
	opts.LBaseMaxBytes = 1 << 50
	opts.Experimental.ReadSamplingMultiplier = -1
	// Keep LSM compactions from writing value blocks. EstimateDiskUsage cannot tell which keys such a block belongs to.
	opts.Experimental.SpanPolicyFunc = func([]byte) (pebble.SpanPolicy, []byte, error) {
		return pebble.SpanPolicy{DisableValueSeparationBySuffix: true}, nil, nil
	}
}

// bottomLevel is the last LSM level. When Replace ingests tables, Pebble puts them in this level.
const bottomLevel = 6

// TableWriter writes one SSTable, which [Replace] or [DB.Ingest] can add to a database.
type TableWriter struct {
	w *sstable.Writer
	// valueBytes is the uncompressed size of the values so far.
	valueBytes, maxValueBytes uint64
}

// NewTableWriter creates a table at path, in db's format. The fs argument is db's file system.
func NewTableWriter(db *DB, fs FS, path string) (*TableWriter, error) {
	opts := &pebble.Options{}
	setTableOptions(opts)
	if db.packed {
		setPackedOptions(opts)
	}
	opts.EnsureDefaults()
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, fmt.Errorf("engine: cannot create an SSTable: %w", err)
	}
	options := opts.MakeWriterOptions(bottomLevel, db.pebble.TableFormat())
	// Pebble normally moves the older versions of a key into separate "value blocks". Turn this off in a database that
	// is tuned for size, because the versions compress better next to each other.
	options.DisableValueBlocks = db.packed
	if db.packed || db.disk != nil {
		// Sync the table while writing it. One large sync at the end would delay the syncs of other files.
		f = inPortions(f, &writeback{disk: db.disk})
	}
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(newBufferedFile(f)), options)
	return &TableWriter{w: w, maxValueBytes: min(max(db.memTableBytes, 4<<20), 32<<20)}, nil
}

// Set adds a row.
// REQUIRES: key is greater than all keys added before.
func (t *TableWriter) Set(key, value []byte) error {
	if err := t.w.Set(key, value); err != nil {
		return fmt.Errorf("engine: cannot write to an SSTable: %w", err)
	}
	t.valueBytes += uint64(len(value))
	return nil
}

// IsFull reports whether the table should be closed to free memory. Unless the database is packed, Pebble holds the values
// until then. They take about four times their uncompressed size, because each block gets a buffer of 32 KiB.
// The limit is the size of a memtable, which follows the member's memory.
func (t *TableWriter) IsFull() bool { return t.valueBytes >= t.maxValueBytes }

// Size estimates the size that the table would have if it were closed now.
func (t *TableWriter) Size() uint64 { return t.w.Raw().EstimatedSize() }

// Close finishes the SSTable and makes its content durable.
func (t *TableWriter) Close() error {
	if err := t.w.Close(); err != nil {
		return fmt.Errorf("engine: cannot finish writing an SSTable: %w", err)
	}
	return nil
}
