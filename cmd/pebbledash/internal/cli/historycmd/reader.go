package historycmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/route"
)

// versionSource is the part of a [backupSource] that a [historyReader] uses.
type versionSource interface {
	versions(hr *historyReader, t target, fn func(*historypb.Version) error) error
	hasGap(key string) bool
}

// historyReader reads the history of a member, either directly or through kube-apiserver.
type historyReader struct {
	conn *grpc.ClientConn
	kube *kubeHistory // nil if conn is set
	// backups, if not nil, is read instead. conn and kube are nil then.
	backups versionSource
	// onHead, if not nil, is called with each head that a member sends on conn. Its error ends the read.
	onHead func(*historypb.Head) error
	// ctx is the context for all calls to the member.
	ctx          context.Context //nolint:containedctx // A reader lives for one command.
	serializable bool
	// warnOfLag is called once if a mirror is not in step with its source. It may be nil.
	warnOfLag func(time.Duration)
	// decrypter is nil if the values are not needed.
	decrypter *Decrypter
	// onlyChanged lets the server leave out keys that have not changed since the start of the time range.
	onlyChanged bool
	// withAuthors asks the server for the users who wrote each version.
	withAuthors bool
	// These two moments are the start and end of the time range to read. After the first response they are replaced by
	// exact revisions, so that later requests read the same range.
	from, to *historypb.Moment
	head     *historypb.Head
	// fromMillis and toMillis keep the times that from and to had at first. They are 0 for other moments.
	fromMillis, toMillis int64
}

// resolveCustomResource updates t from the CustomResourceDefinition of t's resource. The lookup includes deleted
// definitions.
func (hr *historyReader) resolveCustomResource(f *historyFlags, t *target) error {
	all, err := hr.definitions(f, t.resource)
	isNamed := strings.Contains(t.resource, ".")
	switch {
	case isForbidden(err) && isNamed:
		// The user lacks permission to read CRDs, but gave a full name such as widgets.example.com. Trust that its CRD
		// exists.
		t.hasCRD = true
		return nil
	case (isForbidden(err) || (err == nil && len(all) == 0)) && objects.IsBuiltin(objects.Resource(t.resource)):
		return f.checkNamed(objects.ScopeOf(objects.Resource(t.resource)), t.object)
	case isForbidden(err):
		return fmt.Errorf("cannot look up resource %q, because you have no permission to read custom resource definitions; "+
			"use the resource's full name (plural.group), such as widgets.example.com: %w", t.resource, err)
	case err != nil || len(all) == 0:
		return err
	case len(all) > 1:
		var names []string
		for _, c := range all {
			names = append(names, c.String())
		}
		return subcommand.UsageError{Err: fmt.Errorf("the resource name %q is ambiguous: it may mean %s", t.resource, strings.Join(names, " or "))}
	}
	c := all[0]
	*t = f.target(f.prefix.Join(c.Group+"/"+c.Plural), c.Scope, t.object)
	t.setResource(c.String())
	t.hasCRD = true
	return f.checkNamed(c.Scope, t.object)
}

func isForbidden(err error) bool {
	return status.Code(err) == codes.PermissionDenied || apierrors.IsForbidden(err)
}

// definitions searches the history of CRDs for the custom resources that match name. It includes every CRD that existed
// at some time between hr.from and now.
func (hr *historyReader) definitions(f *historyFlags, name string) (found []objects.CustomResource, err error) {
	reader := *hr // The search needs a different time range, so use a copy of the reader.
	reader.to = nil
	reader.onlyChanged = false
	readDefinition := func(definition string) error {
		crdTargets, err := f.objects("customresourcedefinitions", []string{definition})
		if err != nil {
			return err
		}
		return reader.versions(crdTargets[0], func(v *historypb.Version) error {
			if obj, err := objects.Decode(v.Value); err == nil {
				if c, ok := objects.CustomResourceOf(obj, name); ok && !slices.Contains(found, c) {
					found = append(found, c)
				}
			}
			return nil
		})
	}
	// Reading all CRDs can be slow, so first look for one with exactly this name. CRDs are named plural.group.
	if strings.Contains(name, ".") {
		err = readDefinition(strings.ToLower(name))
	}
	if err == nil && len(found) == 0 {
		err = readDefinition("")
	}
	return found, err
}

func (hr *historyReader) close() {
	if hr.conn != nil {
		_ = hr.conn.Close()
	}
}

// distinctVersions calls fn for the versions of all targets, and returns the targets that have no versions. If several
// targets contain a key, its versions count only for the first of them.
func (hr *historyReader) distinctVersions(targets []target, fn func(target, *historypb.Version) error) (empty []target, err error) {
	owners := map[string]int{}
	for i, t := range targets {
		found := false
		err := hr.versions(t, func(v *historypb.Version) error {
			found = true
			if owner, ok := owners[string(v.Key)]; ok && owner != i {
				return nil
			}
			if i < len(targets)-1 { // The map is needed only for later targets.
				owners[string(v.Key)] = i
			}
			return fn(t, v)
		})
		if err != nil {
			return nil, err
		}
		if !found {
			empty = append(empty, t)
		}
	}
	return empty, nil
}

// versions calls fn for each version of each key in t's range, in key order.
func (hr *historyReader) versions(t target, fn func(*historypb.Version) error) error {
	found, err := hr.versionsOf(t, fn)
	if err == nil && !found && t.fallback != nil {
		fallback := *t.fallback
		fallback.firstOnly = t.firstOnly
		_, err = hr.versionsOf(fallback, fn)
	}
	return err
}

func (hr *historyReader) versionsOf(t target, fn func(*historypb.Version) error) (found bool, err error) {
	emit := func(v *historypb.Version) error {
		if rest, ok := strings.CutPrefix(string(v.Key), t.key); t.shallow && (!ok || strings.Contains(rest, "/")) {
			return nil
		}
		found = true
		v.Value = hr.decrypter.maybeDecrypt(hr.ctx, v.Key, v.Value)
		return fn(v)
	}
	if hr.backups != nil {
		err = hr.backups.versions(hr, t, emit)
		return found, err
	}
	if hr.kube != nil {
		err = hr.kube.versions(hr.ctx, &t, hr.from, hr.to, hr.onlyChanged, hr.pinRevisions, emit)
		return found, err
	}
	ctx, cancel := context.WithCancel(hr.ctx)
	defer cancel()
	r := &historypb.VersionsRequest{
		Key: []byte(t.key), RangeEnd: []byte(t.end), Namespace: t.namespace, From: hr.from, To: hr.to, Serializable: hr.serializable,
		Changed: hr.onlyChanged, Authors: hr.withAuthors, Limit: t.limit(),
	}
	stream, err := historypb.NewHistoryClient(hr.conn).Versions(ctx, r)
	if err != nil {
		return false, err
	}
	for {
		msg, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return found, nil
		case status.Code(err) == codes.Unimplemented:
			return found, fmt.Errorf("the server has no history, and is probably etcd: %w", err)
		case err != nil:
			return found, connect.MemberError{Err: err}
		}
		if lag := time.Duration(msg.Head.GetMirrorLag()) * time.Millisecond; lag > 0 && hr.warnOfLag != nil {
			hr.warnOfLag(lag)
			hr.warnOfLag = nil
		}
		if msg.Head != nil {
			hr.pinRevisions(msg.Head)
		}
		if msg.Head != nil && hr.onHead != nil {
			if err := hr.onHead(msg.Head); err != nil {
				return found, err
			}
		}
		for _, v := range msg.Versions {
			if err := emit(v); err != nil {
				return found, err
			}
		}
	}
}

// pinRevisions sets the reader's time range to the exact revisions h.From and h.To, so that later requests cover the
// same period.
func (hr *historyReader) pinRevisions(h *historypb.Head) {
	historyclient.IncludeGaps(h)
	if hr.head != nil {
		// A resource with a shorter history reports only the newest gaps.
		older := slices.DeleteFunc(slices.Clone(hr.head.Gaps), func(g *historypb.Gap) bool { return len(h.Gaps) > 0 && g.From >= h.Gaps[0].From })
		h.Gaps = append(older, h.Gaps...)
		if hr.head.Since > h.Since {
			h.Since = hr.head.Since
			h.Restricted = hr.head.Restricted
		}
		h.SinceTime = max(h.SinceTime, hr.head.SinceTime)
		h.NotKept = slices.Compact(slices.Sorted(slices.Values(append(h.NotKept, hr.head.NotKept...))))
	}
	hr.head = h
	if h.From > 0 {
		hr.from = revisionMoment(h.From)
	}
	hr.to = revisionMoment(max(h.To, 1))
}

// coverageNote returns a note for the user if the history begins too late for the requested range, or else "".
func (hr *historyReader) coverageNote() string {
	h := hr.head
	if h == nil || h.From >= h.Since {
		return ""
	}
	if h.Restricted {
		return fmt.Sprintf("your right to read this history begins at revision %d; older versions may be an earlier owner's, "+
			"so ask a user who may read everything", h.Since)
	}
	text := fmt.Sprintf("this member's history begins at revision %d", h.Since)
	if h.SinceTime > 0 {
		text += ", " + display.FormatTime(h.SinceTime)
	}
	return text + "; other members may have older history (select one with --endpoints)"
}

// period returns the requested range, as of the last response.
func (hr *historyReader) period() historyclient.Period {
	return historyclient.Period{Head: hr.head, FromMillis: hr.fromMillis, ToMillis: hr.toMillis, FormatTime: display.FormatTime}
}

// checkCoverage returns an error unless the history has the exact states at both ends of the requested range.
func (hr *historyReader) checkCoverage() error {
	if note := hr.coverageNote(); note != "" {
		return errors.New(note + hr.backupsHint())
	}
	if err := hr.period().CheckEnds(); err != nil {
		return fmt.Errorf("%w%s", err, hr.backupsHint())
	}
	return nil
}

// backupsHint returns a line to follow the refusal of a moment that the history lacks.
func (hr *historyReader) backupsHint() string {
	if hr.head.GetRestricted() {
		return ""
	}
	return "\nnote: \"history diff\", \"apply\" and \"manifests\" can read what the history lacks from backups: add --repository"
}

// gapHint returns a line for each gap in the requested range, to follow an error which says that nothing was found.
func (hr *historyReader) gapHint() string {
	var text strings.Builder
	for _, gap := range hr.period().Gaps() {
		text.WriteString("\nnote: " + gap.Note)
	}
	return text.String()
}

// warnNotKept warns about each resource for which the member keeps no history.
func (hr *historyReader) warnNotKept(w io.Writer) {
	for _, name := range hr.head.GetNotKept() {
		if name == "*" {
			name = "most resources"
		}
		fmt.Fprintf(w, "warning: this member keeps no history of %s; their versions from before the last compaction are missing\n",
			terminal.EscapeLine(route.KubectlName(name)))
	}
}
