package preflight

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/convert"
	"github.com/pebbledash/pebbledash/storage/etcddir"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A Level says how much a finding matters.
type Level string

// The levels. A Problem must be solved before the conversion.
const (
	OK      Level = "ok"
	Note    Level = "note"
	Problem Level = "problem"
)

// A Finding is one line of the report.
type Finding struct {
	Level Level  `json:"level"`
	Topic string `json:"topic"`
	Text  string `json:"text"`
}

// A Report is a list of findings.
type Report []Finding

// Addf adds a finding.
func (r *Report) Addf(level Level, topic, format string, args ...any) {
	*r = append(*r, Finding{level, topic, strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; ")})
}

// Settings holds what the flags and the machine of one member say.
type Settings struct {
	// Folder has the paths on this machine. Its DataDir is empty if that is on a volume of another kind.
	Folder convert.Folder
	// PeerURLs are the advertised ones.
	PeerURLs      []string
	Routes        *route.Table
	HasPrefixFlag bool
	QuotaBytes    int64
	// FreeBytes is the room on the data directory's file system, or -1 if it is unknown.
	FreeBytes       int64
	ElectionTimeout time.Duration
	// NumClientURLs counts the URLs at which etcd listens for clients.
	NumClientURLs int
	IsPod         bool
}

// Judge adds the findings about a cluster.
func (r *Report) Judge(s Survey, set Settings) {
	used, file := s.sizes()
	for _, m := range s.Members {
		r.judgeMember(m)
	}
	for _, alarm := range s.Alarms {
		r.Addf(Problem, "alarm", "%s; remove the cause, and run \"etcdctl alarm disarm\"", alarm)
	}
	r.judgeKeys(s, set)
	r.Addf(OK, "size", "%d keys; %s are in use, in a file of %s", s.Keys, bytesize.Binary(used), bytesize.Binary(file))
	if used > set.QuotaBytes/10*9 {
		r.Addf(Problem, "quota", "the data takes over 90%% of %s: raise --quota-backend-bytes", bytesize.Binary(set.QuotaBytes))
	} else {
		r.Addf(OK, "quota", "the data takes at most %d%% of %s", used*100/max(set.QuotaBytes, 1)+1, bytesize.Binary(set.QuotaBytes))
	}
	switch needed := used + used/2 + convert.SpareBytes; {
	case set.FreeBytes < 0:
		r.Addf(Note, "disk", "each member needs up to %s of free space; to check it, run this command on the member's machine, with its manifest", bytesize.Binary(needed))
	case set.FreeBytes < needed:
		r.Addf(Problem, "disk", "each member needs up to %s, but only %s are free here", bytesize.Binary(needed), bytesize.Binary(set.FreeBytes))
	default:
		r.Addf(OK, "disk", "each member needs up to %s, and %s are free here", bytesize.Binary(needed), bytesize.Binary(set.FreeBytes))
	}
}

func (r *Report) judgeMember(m Member) {
	switch err := etcddir.CheckVersion(m.Version); {
	case m.IsLearner:
		r.Addf(Problem, "member", "%s is a learner: promote or remove it", m.Name)
	case m.Err != nil:
		r.Addf(Problem, "member", "%s does not answer, and a conversion needs all members: start or remove it, or add it to --endpoints (%v)", m.Name, m.Err)
	case err != nil:
		r.Addf(Problem, "member", "%s: %v", m.Name, err)
	default:
		r.Addf(OK, "member", "%s has version %s", m.Name, m.Version)
	}
}

func (r *Report) judgeKeys(s Survey, set Settings) {
	if s.IsSearchCut {
		r.Addf(Note, "prefix", "stopped the search for control planes early, to spare etcd; the conversion reads all keys")
	}
	if len(s.Planes) == 0 {
		r.Addf(Note, "prefix", "found no control plane of Kubernetes")
		return
	}
	missed := set.Routes.Misses(s.Planes)
	switch pattern, ok := route.CommonPattern(s.Planes); {
	case len(missed) == 0:
		r.Addf(OK, "prefix", "Kubernetes' objects are below %s", route.Summarize(s.Planes))
	case len(missed) < len(s.Planes):
		r.Addf(Note, "prefix", "the objects below %s will share one raft group, unless --etcd-prefix matches them", route.Summarize(missed))
	case ok && !set.HasPrefixFlag:
		r.Addf(Note, "prefix", "the conversion will choose %s; add this flag to all members afterwards", pattern.Flag())
	default:
		r.Addf(Problem, "prefix", "the objects are below %s: start Pebbledash with %s", route.Summarize(missed), cmp.Or(pattern, missed[0]).Flag())
	}
	if len(s.Encrypted) > 0 {
		r.Addf(Note, "encryption", "Secrets below %s stay encrypted; \"pebbledash history\" needs --encryption-provider-config to read them", route.Summarize(s.Encrypted))
	} else {
		r.Addf(Note, "encryption", "found no encrypted Secret; the history will keep old Secrets in plain text too")
	}
}
