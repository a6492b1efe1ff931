//go:build linux

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// probeSyncs describes how long syncs take on a disk with the given delay. It fails if they are faster than the delay,
// or much slower.
func probeSyncs(parent string, delay time.Duration) (text string, err error) {
	dir, err := os.MkdirTemp(parent, "grid-")
	if err != nil {
		return "", err
	}
	var d disks
	defer func() { err = errors.Join(err, d.remove(), os.RemoveAll(dir)) }()
	if err := d.mount(dir, 1, delay); err != nil {
		return "", err
	}
	file, err := os.Create(filepath.Join(d.folders[0], "probe"))
	if err != nil {
		return "", err
	}
	defer file.Close()
	appending, err := medianSync(file)
	if err != nil {
		return "", err
	}
	overwriting, err := medianSync(file)
	if err != nil {
		return "", err
	}
	const largeBytes = 32e6
	large, err := timeSync(file, largeBytes, 0)
	if err != nil {
		return "", err
	}
	text = fmt.Sprintf("4 KiB and fdatasync take %.1f ms to append, %.1f ms to overwrite; large writes reach %.0f MB/s",
		milliseconds(appending), milliseconds(overwriting), largeBytes/1e6/large.Seconds())
	const maxOverhead = 8 * time.Millisecond
	if min(appending, overwriting) < delay || max(appending, overwriting) > delay+maxOverhead {
		return "", fmt.Errorf("a sync should take %v, but %s; the machine might be too busy", delay, text)
	}
	return text, nil
}

// medianSync writes and syncs the first blocks of a file, one at a time.
func medianSync(file *os.File) (time.Duration, error) {
	const (
		blockBytes = 4 << 10
		blocks     = 21
	)
	var took []time.Duration
	for i := range int64(blocks) {
		d, err := timeSync(file, blockBytes, i*blockBytes)
		if err != nil {
			return 0, err
		}
		took = append(took, d)
	}
	slices.Sort(took)
	return took[blocks/2], nil
}

// timeSync returns the duration of one write and its sync.
func timeSync(file *os.File, bytes int, offset int64) (time.Duration, error) {
	data := make([]byte, bytes)
	begin := time.Now()
	if _, err := file.WriteAt(data, offset); err != nil {
		return 0, err
	}
	err := unix.Fdatasync(int(file.Fd()))
	return time.Since(begin), err
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }
