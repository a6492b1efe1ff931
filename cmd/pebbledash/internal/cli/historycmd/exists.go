package historycmd

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// mayExist reports whether the history contains any key in the range t. It also returns true if the user lacks
// permission to look.
//
// If it finds no key, it may return a hint for the user about how far back the history reaches.
func (hr *historyReader) mayExist(t target) (ok bool, hint string, err error) {
	reader := *hr
	errFound := errors.New("found")
	reader.from = nil
	reader.to = nil
	reader.fromMillis = 0
	reader.toMillis = 0
	reader.onlyChanged = false
	reader.withAuthors = false
	reader.decrypter = nil
	t.firstOnly = true
	err = reader.versions(t, func(*historypb.Version) error { return errFound })
	if errors.Is(err, errFound) || isForbidden(err) {
		return true, "", nil
	}
	// Tell the user where this member's history begins. Another member's history may reach further back.
	if note := reader.coverageNote(); note != "" {
		hint = "\nnote: " + note + reader.backupsHint()
	}
	return false, hint + reader.gapHint(), err
}

// checkNames fails if a resource or namespace is not in the history. Without this check, a user who made a typo would
// be told that nothing has changed.
func (hr *historyReader) checkNames(prefix route.Prefix, targets []target) error {
	checked := map[string]bool{"": true, "default": true}
	for _, t := range targets {
		// A resource that is neither built in nor defined by a CRD is probably a typo. But it could belong to an
		// aggregated API server, so accept it if the history contains objects of that resource.
		if path, err := route.PathOf(objects.Resource(t.resource)); err == nil && !t.hasCRD && !objects.IsBuiltin(path) {
			all := prefixTarget(prefix.Join(path) + "/")
			if resourcePath := prefix.ResourcePath([]byte(t.key)); resourcePath != nil && !t.isCustom {
				// The user gave a key. Search under the prefix of its resource, such as /registry/pods/.
				all = prefixTarget(string(resourcePath))
			}
			all.resource = t.resource
			if err := hr.checkExists(all, fmt.Errorf("no such resource: %q", t.resource)); err != nil {
				return err
			}
		}
		if checked[t.kubeNamespace] {
			continue
		}
		checked[t.kubeNamespace] = true
		// Check that the namespace existed. Any object in the namespace counts as proof, because the Namespace object
		// itself may be gone from the history.
		namespace := objectKeyTarget(prefix, prefix.Join("namespaces/"+t.kubeNamespace))
		namespace.fallback = new(namespaceTarget(prefix, t.kubeNamespace))
		if err := hr.checkExists(namespace, fmt.Errorf("no such namespace: %q", t.kubeNamespace)); err != nil {
			return err
		}
	}
	return nil
}

// checkObjects searches the history for each object given on the command line, and writes a note for each missing one.
// If all targets are missing objects, checkObjects returns an error instead.
func (hr *historyReader) checkObjects(notes io.Writer, targets []target) error {
	var missing []string
	var lastHint string
	for _, t := range targets {
		if t.end != "" {
			continue
		}
		if ok, hint, err := hr.mayExist(t); err != nil {
			return err
		} else if !ok {
			missing = append(missing, t.String())
			lastHint = hint
		}
	}
	if len(missing) == len(targets) {
		return fmt.Errorf("no such object: %s%s", strings.Join(missing, ", "), lastHint)
	}
	for _, name := range missing {
		fmt.Fprintln(notes, "note: no such object: "+name)
	}
	return nil
}

// checkExists is like mayExist, but returns an error if nothing is found: notFoundErr, followed by mayExist's hint.
func (hr *historyReader) checkExists(t target, notFoundErr error) error {
	ok, hint, err := hr.mayExist(t)
	if ok || err != nil {
		return err
	}
	return fmt.Errorf("%w%s", notFoundErr, hint)
}

// noMatchError returns the error to show when the command's arguments matched no objects.
func (hr *historyReader) noMatchError(targets []target) error {
	var names []string
	for i := range targets {
		names = append(names, targets[i].String())
	}
	text := fmt.Sprintf("found no match for %s at revision %d", strings.Join(names, " or "), hr.head.From)
	if h := hr.head; h.From <= mvcc.FirstRevision && h.SinceTime > 0 {
		text += "\nnote: that moment is before the history, which begins " + display.FormatTime(h.SinceTime) + hr.backupsHint()
	}
	if first := hr.firstLaterVersion(targets); first != nil {
		text += fmt.Sprintf("\nnote: the first match was created at revision %d, %s; \"pebbledash history changes\" lists the later moments for --at",
			first.Revision, display.FormatTime(first.Time))
	}
	return errors.New(text)
}

// firstLaterVersion returns the first version of the targets after the requested moment. It returns nil if there is
// none, or if the targets existed then.
func (hr *historyReader) firstLaterVersion(targets []target) (first *historypb.Version) {
	reader := *hr
	reader.to = nil
	reader.toMillis = 0
	reader.decrypter = nil
	for _, t := range targets {
		err := reader.versions(t, func(v *historypb.Version) error {
			if !v.Deleted && (first == nil || v.Revision < first.Revision) {
				first = &historypb.Version{Revision: v.Revision, Time: v.Time}
			}
			return nil
		})
		if err != nil {
			return nil // The caller's error stands without the hint.
		}
	}
	if first.GetRevision() <= hr.head.From {
		return nil
	}
	return first
}
