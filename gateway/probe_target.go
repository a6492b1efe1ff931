package gateway

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/serving/health"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// storeChecks returns the store's own readiness checks.
func (s *Server) storeChecks() (checks []health.Check) {
	for _, c := range s.store.Checks() {
		checks = append(checks, health.Check{Name: c.Name, Run: c.Run})
	}
	return checks
}

// healthKey is the key that a health probe reads. The key need not exist.
var healthKey = []byte("health")

// probeTarget implements health.Member.
type probeTarget struct{ *serviceBase }

func (p probeTarget) Alive() error { return rpcerr.ToGRPC(p.store.Alive(healthKey)) }

func (p probeTarget) HasLeader() bool { return p.store.Leader() != 0 }

func (p probeTarget) IsLearner() bool { return p.store.Status().IsLearner }

func (p probeTarget) Alarms() (names []string) {
	for _, a := range p.Base.Alarms.Current.Load().Members() {
		names = append(names, a.Alarm.String())
	}
	return names
}

func (p probeTarget) Read(ctx context.Context, serializable bool) error {
	if p.IsStopping() {
		return errors.New("the member is stopping")
	}
	if p.cfg.Serving != nil {
		select {
		case <-p.cfg.Serving:
		default:
			return errors.New("the member is not serving clients yet")
		}
	}
	ctx, cancel := context.WithTimeout(ctx, p.cfg.RequestTimeout)
	defer cancel()
	_, err := p.store.Read(ctx, &evaluate.Range{Key: healthKey, Limit: 1, KeysOnly: true}, serializable, evaluate.TableVersion{})
	return rpcerr.ToGRPC(err)
}
