package member

import (
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// heldLogInterval is the least time between two log lines about one resource.
	heldLogInterval = 10 * time.Second
	// maxHeldResources bounds the resources that are told apart. Further ones, and keys of no resource, count as otherResource.
	maxHeldResources = 200
	otherResource    = "other"
	// maxResourceBytes bounds the length of a resource's name. Names come from keys.
	maxResourceBytes = 128
)

// heldWrites tells operators whose writes wait in the groups' queues.
type heldWrites struct {
	planes  *route.Planes
	clock   clock.Clock
	logger  *slog.Logger
	seconds *prometheus.CounterVec

	mu sync.Mutex // guards the field below. No other lock is taken while it is held
	// lastLogged has an entry for each result of label.
	lastLogged map[string]time.Time
}

func newHeldWrites(cfg *Config) *heldWrites {
	h := &heldWrites{planes: cfg.Planes, clock: cfg.Clock, logger: cfg.Logger, lastLogged: map[string]time.Time{}}
	h.seconds = promauto.With(cfg.Registerer).NewCounterVec(prometheus.CounterOpts{
		Name: "pebbledash_member_held_writes_seconds_total",
		Help: "Time for which a group has held writes back, by the resource with the longest backlog. Only the leader counts it.",
	}, []string{"resource"})
	h.seconds.WithLabelValues(otherResource)
	return h
}

// add notes that a group has held writes back for the time d. op is one of the resource with the longest backlog.
func (h *heldWrites) add(group string, op evaluate.Op, numWaiting int, d time.Duration) {
	var plane, name []byte
	if h.planes != nil {
		key := firstChangedKey(op)
		plane = h.planes.RootOf(key)
		name, _ = h.planes.ResourceOf(key)
	}
	resource, shouldLog := h.label(name)
	resource = route.KubectlName(resource)
	h.seconds.WithLabelValues(resource).Add(d.Seconds())
	if shouldLog {
		h.logger.Warn("holding back the writes of a resource, because they come faster than the cluster can store them",
			"resource", resource, "prefix", string(plane), "group", group, "waiting", numWaiting,
			"remedy", "slow down the client that writes this resource, or give the members faster disks, links or processors")
	}
}

// label returns the path under which a resource is counted, and reports whether a log line about it is due.
func (h *heldWrites) label(name []byte) (resource string, shouldLog bool) {
	now := h.clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	resource = string(name)
	_, isKnown := h.lastLogged[resource]
	if !isKnown && (len(h.lastLogged) >= maxHeldResources || !isResourceName(resource)) {
		resource = otherResource
	}
	if last, ok := h.lastLogged[resource]; ok && now.Sub(last) < heldLogInterval {
		return resource, false
	}
	h.lastLogged[resource] = now
	return resource, true
}

// isResourceName reports whether Kubernetes could have made the name. Keys can contain any bytes.
func isResourceName(name string) bool {
	return name != "" && len(name) <= maxResourceBytes && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789.-/") == ""
}
