package history

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// The small files of JSON beside the database. Older releases ignore them. They are part of the file format, and should not
// be changed.
const (
	// limitsName holds a storedLimits.
	limitsName = "LIMITS"
	// clockName holds a seenTime.
	clockName = "CLOCK"
)

// maxNoteBytes limits what readNote reads.
const maxNoteBytes = 1 << 20

func (c *Config) readNote(name string, into any) error {
	path := c.FS.PathJoin(c.Dir, name)
	file, err := c.FS.Open(path)
	if err != nil {
		return err
	}
	text, err := io.ReadAll(io.LimitReader(file, maxNoteBytes))
	if err = errors.Join(err, file.Close()); err == nil {
		err = json.Unmarshal(text, into)
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", path, err)
	}
	return nil
}

// writeNote replaces a file atomically and durably.
func (c *Config) writeNote(name string, content any) error {
	text, err := json.Marshal(content)
	if err != nil {
		return err
	}
	path := c.FS.PathJoin(c.Dir, name)
	return engine.ReplaceFile(c.FS, path, path+".tmp", append(text, '\n'))
}
