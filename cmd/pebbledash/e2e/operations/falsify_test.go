package operations

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// falsify does the work of the fake command "falsify MEMBER OLD NEW". It replaces a text in the values of a stopped member,
// as a bug would: the checksums of the files stay right.
func (m *machines) falsify(words []string) (err error) {
	if len(words) != 3 || len(words[1]) != len(words[2]) {
		return errors.New("needs a member, and two texts of the same length")
	}
	db, err := engine.Open(engine.Config{
		Dir: filepath.Join(m.root, "var/lib/pebbledash", words[0], "member/state"), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Clock: realTime, Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	it, err := db.NewIter(&engine.IterOptions{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for ok := it.First(); ok; ok = it.Next() {
		value, err := it.ValueAndErr()
		if err != nil {
			return err
		}
		if changed := bytes.ReplaceAll(value, []byte(words[1]), []byte(words[2])); !bytes.Equal(changed, value) {
			if err := db.Set(it.Key(), changed, engine.NoSync); err != nil {
				return err
			}
			return db.Flush()
		}
	}
	return fmt.Errorf("no value holds %q", words[1])
}
