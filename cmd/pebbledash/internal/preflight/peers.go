package preflight

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/convert"
	"github.com/pebbledash/pebbledash/storage/peer"
)

const (
	// hashTimeout limits the time in which one member hashes its keys.
	hashTimeout = 5 * time.Minute
	// maxHashRounds is how often the members are asked, because a compaction makes their hashes incomparable.
	maxHashRounds = 5
)

// AskPeers reaches each member at its peer URLs, as the converter does, and compares their data. It completes the members
// whose client URLs cannot be reached from this machine.
func (r *Report) AskPeers(ctx context.Context, s *Survey, cfg peer.DialConfig) {
	if cfg.TLS == nil && slices.ContainsFunc(s.Members, func(m Member) bool { return strings.Contains(fmt.Sprint(m.PeerURLs), "s://") }) {
		r.Addf(Problem, "peers", "NOT CHECKED: the peer URLs need certificates; give etcd's manifest or flags")
		return
	}
	urls := map[string]string{}
	converted := 0
	for i := range s.Members {
		m := &s.Members[i]
		switch url, version, err := reach(ctx, m.PeerURLs, s.ClusterID, cfg); {
		case err == nil:
			urls[url] = m.Name
			m.Version = version
			m.Err = nil
		case convert.IsServedByUs(ctx, m.PeerURLs, cfg):
			converted++
		case m.Err == nil && len(s.Members) > 1:
			r.Addf(Problem, "peers", "%s cannot be reached at its peer URL %s (%v): check the network and the peer certificates; if it "+
				"has moved, run \"etcdctl member update %x --peer-urls=...\"", m.Name, strings.Join(m.PeerURLs, ","), err, m.ID)
		}
	}
	s.IsConverted = converted > 0 && len(urls) == 0
	if len(urls) < max(len(s.Members), 2) {
		return
	}
	switch groups, err := groupByHash(ctx, urls, s.Revision, cfg); {
	case err != nil:
		r.Addf(Problem, "content", "cannot compare the members' data: %v; try again", err)
	case len(groups) > 1:
		r.Addf(Problem, "content", "the members have different keys or values (equal hashes: %v): replace those in the minority", groups)
	default:
		r.Addf(OK, "content", "all members answer at their peer URLs, and have the same keys and values")
	}
}

// reach returns the first URL at which an etcd of the given cluster answers.
func reach(ctx context.Context, urls []string, clusterID uint64, cfg peer.DialConfig) (url, version string, err error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	for _, url = range urls {
		if version, err = peer.EtcdVersion(ctx, url, cfg); err != nil {
			continue
		}
		id, askErr := peer.AskEtcd(ctx, url, cfg, "/members", "", new(any))
		if id == clusterID {
			return url, version, nil
		}
		err = cmp.Or(askErr, errors.New("another cluster answers there"))
	}
	return "", "", cmp.Or(err, errors.New("it has none"))
}

// groupByHash groups the names of members by the hash of their keys. urls maps peer URLs to names.
func groupByHash(ctx context.Context, urls map[string]string, revision int64, cfg peer.DialConfig) (_ [][]string, err error) {
	for range maxHashRounds {
		groups := map[uint32][]string{}
		spans := map[[2]int64]bool{}
		oldest := int64(0)
		// Ask one member at a time, because a hash delays that member's writes.
		for _, url := range slices.Sorted(maps.Keys(urls)) {
			var reply struct {
				Header    struct{ Revision int64 }
				Hash      uint32
				Compacted int64 `json:"compact_revision"`
			}
			askCtx, cancel := context.WithTimeout(ctx, hashTimeout)
			_, err = peer.AskEtcd(askCtx, url, cfg, "/members/hashkv", fmt.Sprintf(`{"revision":%d}`, revision), &reply)
			cancel()
			if err != nil {
				oldest = 0 // The member lacks the revision. 0 asks for its newest.
				break
			}
			groups[reply.Hash] = append(groups[reply.Hash], urls[url])
			spans[[2]int64{reply.Compacted, cmp.Or(revision, reply.Header.Revision)}] = true
			oldest = min(cmp.Or(oldest, reply.Header.Revision), reply.Header.Revision)
		}
		if err == nil && len(spans) == 1 {
			return slices.SortedFunc(maps.Values(groups), slices.Compare), nil
		}
		revision = oldest
	}
	return nil, cmp.Or(err, errors.New("they are at different revisions"))
}
