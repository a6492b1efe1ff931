package history

import (
	"cmp"
	"errors"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The values of Record.What.
const (
	Created   = historyclient.Created
	Changed   = historyclient.Changed
	Deleted   = historyclient.Deleted
	Unchanged = historyclient.Unchanged
)

// MomentHelp lists forms that ParseMoment accepts.
const MomentHelp = `now, "10 minutes ago", 90m, 14:05, "2026-12-01 14:05", 2026-12-01T14:05:00Z, or a revision`

// ParseMoment calls [historyclient.ParseMoment].
func ParseMoment(text string, now time.Time) (*historypb.Moment, error) {
	return historyclient.ParseMoment(text, now)
}

// MomentOf calls [historyclient.MomentOf].
func MomentOf(text string, now time.Time) (member.Moment, error) {
	return historyclient.MomentOf(text, now)
}

// IsHeartbeat calls [historyclient.IsHeartbeat].
func IsHeartbeat(root, key string) bool { return historyclient.IsHeartbeat(root, key) }

// Record is a [historyclient.Record]. Its fields ChangeType and FieldManagers are called What and By here.
type Record struct {
	Revision int64             `json:"revision"`
	Time     *time.Time        `json:"time,omitempty"`
	Key      string            `json:"key"`
	What     string            `json:"what"`
	By       []objects.Manager `json:"by,omitempty"`
	Changes  []objects.Change  `json:"changes,omitempty"`
	Note     string            `json:"note,omitempty"`
	Millis   int64             `json:"-"`
}

func (r *Record) current() *historyclient.Record {
	return &historyclient.Record{ChangeType: r.What, FieldManagers: r.By, Changes: r.Changes, Note: r.Note}
}

// OnlyStatus calls [historyclient.Record.OnlyStatus].
func (r *Record) OnlyStatus() bool { return r.current().OnlyStatus() }

// Summary calls [historyclient.Record.Summary].
func (r *Record) Summary() string { return r.current().Summary() }

// Authors returns the field managers, separated by commas, or "-".
func (r *Record) Authors() string { return cmp.Or(strings.Join(r.current().Managers(), ","), "-") }

// Past is a [historyclient.Describer].
type Past struct {
	// Plain returns the note for a value that is not a Kubernetes object. It must hide Secrets itself.
	Plain func(key, value []byte) string
	// Object and Before are as in the Describer.
	Object, Before *unstructured.Unstructured

	describer historyclient.Describer
}

// Tell calls [historyclient.Describer.Describe].
func (p *Past) Tell(v *historypb.Version) *Record {
	p.describer.Object = p.Object
	r := p.describer.Describe(v)
	p.Object = p.describer.Object
	p.Before = p.describer.Before
	if p.Plain != nil && p.Object == nil && !v.Deleted {
		if _, err := objects.Decode(v.Value); errors.Is(err, objects.ErrNotObject) {
			r.Note = p.Plain(v.Key, v.Value)
		}
	}
	return &Record{
		Revision: r.Revision, Time: r.Time, Key: r.Key, What: r.ChangeType, By: r.FieldManagers, Changes: r.Changes,
		Note: r.Note, Millis: r.Millis,
	}
}
