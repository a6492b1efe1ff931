//go:build linux

package faults

import (
	"context"
	"time"
)

// interruption is a failure that the test injects in the middle of an operation, such as a snapshot restore.
type interruption struct {
	name string
	// leader is set if the failure hits the leader. Otherwise it hits the member that runs the operation.
	leader bool
	// slow is set if the interruption needs a long time to take effect.
	slow       bool
	lasts      time.Duration
	begin, end func(context.Context, *session, *member) error
}

// briefDuration is the length of a brief interruption, which the other members might not notice.
const briefDuration = 300 * time.Millisecond

var interruptions = []interruption{
	{name: "kill -9", lasts: briefDuration, begin: killed, end: alive},
	{name: "kill -9 leader", leader: true, lasts: briefDuration, begin: killed, end: alive},
	{name: "SIGSTOP", lasts: faultDuration, begin: still, end: awake},
	{name: "SIGSTOP leader", leader: true, lasts: deposeDuration, begin: still, end: awake},
	{name: "full disk", slow: true, lasts: faultDuration, begin: full, end: emptied},
	{name: "slow disk", slow: true, lasts: faultDuration, begin: slowDown, end: quick},
}

func killed(_ context.Context, s *session, m *member) error  { return s.kill(m) }
func alive(ctx context.Context, s *session, m *member) error { return s.ensure(ctx, m) }

func still(_ context.Context, s *session, m *member) error { return s.pause(m) }
func awake(_ context.Context, s *session, m *member) error { return s.resume(m) }

func full(_ context.Context, s *session, m *member) error      { return s.fill(m) }
func emptied(ctx context.Context, s *session, m *member) error { return s.freeDisk(ctx, m) }

// slowDown limits a disk to a few writes a second, or freezes it if devices cannot be throttled.
func slowDown(_ context.Context, _ *session, m *member) error {
	if canThrottle() {
		return m.disk.throttle(slowWrites)
	}
	return m.disk.freeze()
}

func quick(_ context.Context, _ *session, m *member) error {
	if canThrottle() {
		return m.disk.throttle(0)
	}
	return m.disk.thaw()
}
