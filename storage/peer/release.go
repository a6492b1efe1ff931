package peer

import (
	"errors"
	"fmt"
	"log/slog"
)

// A member talks to its own release and to the previous one, v0.4.0. The greeting refuses protocol versions 1 and 2.
// But v0.1.0 to v0.4.0 all speak version 3, so a call must tell them apart. This file can go with that version.

// ErrOldRelease means that another member's release is older than the previous one.
var ErrOldRelease = errors.New("the older of the two members runs a release before v0.4.0, and the newer one cannot work " +
	"beside it; run v0.4.0 on all members first, and then upgrade them one by one (docs/operations/upgrade.md)")

// checkRelease returns nil if a new connection may be used. If the peer's release is too old, it refuses the peer
// until the connection ends, and thus until that process has gone.
//
// REQUIRES: the connection's reader and writer are running.
func (p *peer) checkRelease(s *outbound) error {
	if s.version > oldestVersion || p.t.cfg.ReleaseProbe == 0 {
		return nil
	}
	ctx := s.stream.Context()
	stop := afterFunc(p.t.clock, p.t.cfg.Dial.Timeout, s.cut)
	_, err := s.call(ctx, p.id, callRecord(nil, p.t.cfg.ReleaseProbe, nil))
	stop()
	if !errors.As(err, new(*RemoteError)) {
		return err
	}
	p.isTooOld.Store(true)
	defer p.isTooOld.Store(false)
	p.log.Error("refusing a member", slog.String("url", s.url), slog.Any("error", ErrOldRelease))
	if in := p.t.inbound(p.id); in != nil {
		in.cut()
	}
	<-ctx.Done()
	return fmt.Errorf("%w: %w", ErrVersionMismatch, ErrOldRelease)
}

// admitSender returns an error if this member must take nothing from another.
func (t *Transport) admitSender(id uint64) error {
	if p := t.peer(id); p != nil && p.isTooOld.Load() {
		return ErrOldRelease
	}
	return t.cfg.Handler.Admit(id)
}
