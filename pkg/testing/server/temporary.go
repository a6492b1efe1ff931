package server

import (
	"context"
	"errors"
	"os"
	"path/filepath"
)

// MustStartTemporary starts an empty member for an Example function, which has no testing.T. It
// returns the member's client URL, and a function that kills the member and deletes its data.
func MustStartTemporary(flags ...string) (endpoint string, stop func()) {
	must := func(err error) {
		if err != nil {
			panic(err)
		}
	}
	ctx := context.Background()
	binary, err := Resolve(ctx)
	must(err)
	dir, err := os.MkdirTemp("", "pebbledash-example-")
	must(err)
	clean := func() error { return errors.Join(os.RemoveAll(dir), binary.Close()) }
	s, err := Start(ctx, Config{Binary: binary.Path, DataDir: filepath.Join(dir, "data"), Args: flags})
	if err != nil {
		panic(errors.Join(err, clean()))
	}
	return s.Endpoint(), func() { must(errors.Join(s.Kill(), clean())) }
}
