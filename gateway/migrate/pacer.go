package migrate

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// paceBytes is the amount of data after which a pacer checks the rate and the disk.
const paceBytes = 1 << 20

// A pacer meters data that a migration is about to write, because it may share a machine and a disk with its source.
type pacer struct {
	cfg Config
	// rate is in bytes a second, or 0.
	rate int64
	// unchecked is the amount of data since checkedAt.
	unchecked int64
	checkedAt time.Time
}

// add waits until the bytes may be written. It fails if the disk lacks room for them, and for those that will follow.
func (p *pacer) add(ctx context.Context, bytes int, followingBytes uint64) error {
	if p.unchecked += int64(bytes); p.unchecked < paceBytes {
		return nil
	}
	if c := p.cfg.Clock; p.rate > 0 {
		due := time.Duration(float64(p.unchecked) / float64(p.rate) * float64(time.Second))
		if err := clock.Sleep(ctx, c, due-c.Since(p.checkedAt)); err != nil {
			return err
		}
		p.checkedAt = c.Now()
	}
	p.unchecked = 0
	return p.cfg.session.checkRoom(followingBytes)
}
