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
	duration   time.Duration
	begin, end func(context.Context, *session, *member) error
}

// briefDuration is the length of a brief interruption, which the other members might not notice.
const briefDuration = 300 * time.Millisecond

var interruptions = []interruption{
	{name: "kill -9", duration: briefDuration, begin: killMember, end: restartMember},
	{name: "kill -9 leader", leader: true, duration: briefDuration, begin: killMember, end: restartMember},
	{name: "SIGSTOP", duration: faultDuration, begin: pauseMember, end: resumeMember},
	{name: "SIGSTOP leader", leader: true, duration: leaderLossDuration, begin: pauseMember, end: resumeMember},
	{name: "full disk", slow: true, duration: faultDuration, begin: fillMemberDisk, end: freeMemberDisk},
	{name: "slow disk", slow: true, duration: faultDuration, begin: throttleDisk, end: unthrottleDisk},
}

func killMember(_ context.Context, s *session, m *member) error      { return s.kill(m) }
func restartMember(ctx context.Context, s *session, m *member) error { return s.ensureRunning(ctx, m) }

func pauseMember(_ context.Context, s *session, m *member) error  { return s.pause(m) }
func resumeMember(_ context.Context, s *session, m *member) error { return s.resume(m) }

func fillMemberDisk(_ context.Context, s *session, m *member) error   { return s.fill(m) }
func freeMemberDisk(ctx context.Context, s *session, m *member) error { return s.freeDisk(ctx, m) }

// throttleDisk limits a disk to a few writes a second, or freezes it if devices cannot be throttled.
func throttleDisk(_ context.Context, _ *session, m *member) error {
	if canThrottle() {
		return m.disk.throttle(slowWrites)
	}
	return m.disk.freeze()
}

func unthrottleDisk(_ context.Context, _ *session, m *member) error {
	if canThrottle() {
		return m.disk.throttle(0)
	}
	return m.disk.thaw()
}
