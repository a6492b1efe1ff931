package app

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/migrate"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/gateway/operators/checkup"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// startCheckup starts the [checkup.Monitor], which detects problems in the cluster. The monitor runs until the member
// stops.
//
// REQUIRES: the member is open.
func (s *memberServer) startCheckup(version string) {
	env := s.env
	m := checkup.New(checkup.Config{
		Source: s.member,
		Space: func() (left, total uint64, err error) {
			left, total, _, err = engine.SpaceLeft(engine.OSFS(), env.Config.DataDir)
			return left, total, err
		},
		QuotaBytes: cmp.Or(env.Config.QuotaBytes, gateway.DefaultQuotaBytes), GroupQuotaBytes: s.gateway.GroupQuotaBytes,
		MoreFindings: func() []checkup.Finding {
			return slices.Concat(s.directoryFindings(), s.planeFindings(), s.clientCertFindings(), s.securityFindings(), s.mirrorFindings())
		},
		IsServing: s.isServing, PlaneQuotas: s.planeQuotas, Mirror: s.mirrorProgress,
		Version: version, Gatherer: env.Registry, Logger: env.Logger, Clock: env.Clock,
	})
	s.checkup.Store(m)
	s.background.Go(func() { m.Run(s.lifetime) })
}

// checkupStatus implements [gateway.Config.Checkup].
//
// REQUIRES: the monitor has started.
func (s *memberServer) checkupStatus(ctx context.Context) (*checkup.Status, error) {
	return s.checkup.Load().Status(ctx)
}

func (s *memberServer) isServing() bool {
	select {
	case <-s.ready:
		return s.lifetime.Err() == nil
	default:
		return false
	}
}

func (s *memberServer) planeQuotas() (all []checkup.Quota) {
	for _, u := range s.meter.Usage() {
		if u.QuotaBytes > 0 {
			all = append(all, checkup.Quota{Kind: checkup.KindPlane, Name: string(u.Prefix), Bytes: u.Bytes, QuotaBytes: u.QuotaBytes})
		}
	}
	return all
}

// mirrorProgress implements [checkup.Config.Mirror].
func (s *memberServer) mirrorProgress() *checkup.Mirror {
	if s.env.mirror == nil {
		return nil
	}
	st := s.env.mirror.Summary()
	if st.State == migrationpb.StandbyStatus_PROMOTED {
		return nil
	}
	return &checkup.Mirror{
		Source: st.Source.GetName(), State: migrate.StateName(st.State), LagSeconds: st.LagSeconds,
		IsBehind: st.State != migrationpb.StandbyStatus_IN_STEP && st.State != migrationpb.StandbyStatus_ENDED,
	}
}

// directoryFindings reports what the member has logged about its directories at its start.
func (s *memberServer) directoryFindings() (all []checkup.Finding) {
	sentence := func(text string) string { return strings.ToUpper(text[:1]) + text[1:] + "." }
	for _, c := range s.member.Concerns() {
		f := checkup.Finding{Level: checkup.Warn, Summary: sentence(c.Summary), Advice: sentence(c.Remedy)}
		if c.RisksData {
			f.Level = checkup.Bad
		}
		all = append(all, f)
	}
	return all
}

// clientCertFindings reports the first few certificates of clients that expire soon.
func (s *memberServer) clientCertFindings() (all []checkup.Finding) {
	if s.env.ClientCerts == nil {
		return nil
	}
	const few = 3
	for _, c := range s.env.ClientCerts() {
		if f, ok := checkup.ClientCertFinding(c.CommonName, c.NotAfter.Sub(s.env.Clock.Now())); ok && len(all) < few {
			all = append(all, f)
		}
	}
	return all
}

// checkupReport returns this member's health report ([checkup.Report]) as JSON, to be sent to another member. It
// returns nil if the monitor has not started yet.
func (s *memberServer) checkupReport(ctx context.Context) []byte {
	if m := s.checkup.Load(); m != nil {
		return m.ReportJSON(ctx)
	}
	return nil
}
