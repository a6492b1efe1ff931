package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"sync"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// downloadCache is a Store that keeps a local copy of each object that a later [Check] needs. The copies stay encrypted.
type downloadCache struct {
	Store
	fs  engine.FS
	dir string

	mu sync.Mutex // guards the fields below; no other lock is taken while it is held
	// uses counts how often the current and the later checks read each object.
	uses map[string]int
	// paths maps objects to their copies.
	paths map[string]string
}

func newDownloadCache(store Store, checks []Check, s Scratch) *downloadCache {
	c := &downloadCache{Store: store, fs: s.FS, dir: s.Dir + "-" + rand.Text(), uses: map[string]int{}, paths: map[string]string{}}
	for _, check := range checks {
		for _, name := range check.Plan.objects() {
			c.uses[name]++
		}
	}
	return c
}

func (c *downloadCache) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	c.mu.Lock()
	path := c.paths[name]
	uses := c.uses[name]
	c.mu.Unlock()
	if path == "" {
		in, err := c.Store.Get(ctx, name)
		if err != nil || uses < 2 {
			return in, err
		}
		path = c.fs.PathJoin(c.dir, rand.Text())
		if err := errors.Join(c.save(path, contextReader(ctx, in)), in.Close()); err != nil {
			_ = c.fs.Remove(path) // If this fails, drop removes the file.
			return nil, err
		}
		c.mu.Lock()
		c.paths[name] = path
		c.mu.Unlock()
	}
	return c.fs.Open(path)
}

func (c *downloadCache) save(path string, in io.Reader) error {
	if err := c.fs.MkdirAll(c.dir, dirMode); err != nil {
		return err
	}
	out, err := c.fs.Create(path, writeCategory)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

// release removes the copies whose last user was p.
func (c *downloadCache) release(p *Plan) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range p.objects() {
		if c.uses[name]--; c.uses[name] == 0 && c.paths[name] != "" {
			_ = c.fs.Remove(c.paths[name]) // If this fails, drop removes the file.
			delete(c.paths, name)
		}
	}
}

// drop removes all copies, and turns the cache off. It reports whether it has removed the cache's directory.
func (c *downloadCache) drop() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.uses)
	clear(c.paths)
	_, err := c.fs.Stat(c.dir)
	return err == nil && c.fs.RemoveAll(c.dir) == nil
}
