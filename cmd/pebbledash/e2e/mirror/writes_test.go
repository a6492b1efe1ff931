package mirror

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A timeline is the source's past between two restores.
type timeline struct {
	// keys has the result of readKeys for each revision up to last.
	keys map[int64]string
	last int64
	// ended is when the source was killed for the restore.
	ended time.Time
}

func (l *timeline) has(revision int64, keys string) bool {
	want, ok := l.keys[revision]
	return ok && want == keys
}

func (p *play) timeline() *timeline { return p.timelines[len(p.timelines)-1] }

func (p *play) beginTimeline() {
	p.timelines = append(p.timelines, &timeline{keys: map[int64]string{}, last: p.source.revision() - 1})
	p.record()
}

// record reads the revisions that the timeline lacks. Call it before the source compacts them.
func (p *play) record() {
	l := p.timeline()
	for head := p.source.revision(); l.last < head; l.last++ {
		await(p.t, "the source's keys", func(ctx context.Context) (err error) {
			l.keys[l.last+1], err = readKeys(ctx, p.source.client, l.last+1)
			return err
		})
	}
}

// addBallast makes the source's snapshots larger, but not its current keys.
func (p *play) addBallast() {
	for range 2 {
		p.source.put("ballast", strings.Repeat("b", 1<<20))
	}
	p.source.put("ballast", "")
}

// prefixes has a prefix for each raft group, and keys that are not Kubernetes'.
var prefixes = []string{
	"/registry/secrets/shop/", "/registry/pods/shop/", "/registry/events/shop/", "/registry/leases/shop/", "plain/", "\xff\x00/",
}

func (p *play) key() string { return fmt.Sprint(pick(p.rng, prefixes...), p.rng.IntN(8)) }

func (p *play) value() string {
	p.serial++
	if p.rng.IntN(20) == 0 {
		return ""
	}
	return fmt.Sprint("value ", p.serial)
}

// write makes n random changes at the source, and looks at the mirror in between.
func (p *play) write(n int) {
	for range n {
		p.writeOnce()
		p.glance()
		// The mirror sends a batch a few times a second, and each should end at another revision.
		<-clock.Real{}.After(time.Duration(p.rng.IntN(40)) * time.Millisecond)
	}
	p.record()
}

func (p *play) writeOnce() {
	c := p.source.client
	apply := func(op clientv3.Op) {
		p.source.do(func(ctx context.Context) error { return errorOf(c.Do(ctx, op)) })
	}
	// This lease may have ended. The source then refuses the request.
	recent := max(1, p.lastLease-clientv3.LeaseID(p.rng.IntN(3)))
	switch k := p.rng.IntN(100); {
	case k < 40:
		apply(clientv3.OpPut(p.key(), p.value()))
	case k < 52:
		apply(clientv3.OpDelete(p.key()))
	case k < 56:
		apply(clientv3.OpDelete(pick(p.rng, append(prefixes, "/registry/p")...), clientv3.WithPrefix()))
	case k < 68:
		// etcd refuses a transaction that writes a key twice, so each operation has a prefix of its own.
		var ops []clientv3.Op
		for _, i := range p.rng.Perm(len(prefixes))[:2+p.rng.IntN(3)] {
			key := fmt.Sprint(prefixes[i], p.rng.IntN(8))
			ops = append(ops, pick(p.rng, clientv3.OpPut(key, p.value()), clientv3.OpPut(key, p.value()), clientv3.OpDelete(key)))
		}
		apply(clientv3.OpTxn(nil, ops, nil))
	case k < 74:
		p.grant(3601 + p.rng.Int64N(1000))
	case k < 85:
		apply(clientv3.OpPut(p.key(), p.value(), clientv3.WithLease(recent)))
	case k < 87:
		p.source.do(func(ctx context.Context) error { return errorOf(c.Revoke(ctx, recent)) })
		p.source.grant(recent, 3601+p.rng.Int64N(1000))
		p.lastLease = max(p.lastLease, recent)
	case k < 90:
		p.source.do(func(ctx context.Context) error { return errorOf(c.Revoke(ctx, recent)) })
	case k < 91:
		p.expireLease()
	case k < 95:
		p.record()
		p.source.compact(max(1, p.timeline().last-p.rng.Int64N(10)))
	default:
		p.changeUsers()
	}
}

// regrantLease gives a lease that the mirror has another TTL.
func (p *play) regrantLease() {
	s := p.source
	lease := p.grant(3601)
	s.put("leased", p.value(), clientv3.WithLease(lease))
	p.settle()
	s.do(func(ctx context.Context) error { return errorOf(s.client.Revoke(ctx, lease)) })
	s.grant(lease, 7200)
	s.put("leased", p.value(), clientv3.WithLease(lease))
	p.settle()
}

func (p *play) grant(seconds int64) clientv3.LeaseID {
	p.lastLease++
	p.source.grant(p.lastLease, seconds)
	return p.lastLease
}

// expireLease waits until a key's lease has expired, so that the source changes only when the test writes.
func (p *play) expireLease() {
	c := p.source.client
	lease := p.grant(1)
	op := clientv3.OpPut(p.key(), p.value(), clientv3.WithLease(lease))
	p.source.do(func(ctx context.Context) error { return errorOf(c.Do(ctx, op)) })
	await(p.t, "a lease to expire", func(ctx context.Context) error {
		r, err := c.TimeToLive(ctx, lease)
		if err == nil && r.GrantedTTL > 0 {
			return errors.New("the lease exists")
		}
		return err
	})
}

func (p *play) changeUsers() {
	c := p.source.client
	name := pick(p.rng, "alice", "bob")
	if p.rng.IntN(3) == 0 {
		p.source.do(func(ctx context.Context) error { return errorOf(c.UserDelete(ctx, name)) })
		p.source.do(func(ctx context.Context) error { return errorOf(c.RoleDelete(ctx, name)) })
		return
	}
	key := p.key()
	p.source.do(func(ctx context.Context) error { return errorOf(c.UserAdd(ctx, name, password)) })
	p.source.do(func(ctx context.Context) error { return errorOf(c.RoleAdd(ctx, name)) })
	p.source.do(func(ctx context.Context) error { return errorOf(c.UserGrantRole(ctx, name, name)) })
	p.source.do(func(ctx context.Context) error {
		return errorOf(c.RoleGrantPermission(ctx, name, key, "", clientv3.PermissionType(clientv3.PermRead)))
	})
}
