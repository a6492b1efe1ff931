package historycmd

import (
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// newHistoryDiff returns the "history diff" command.
func newHistoryDiff(environ []string) *cobra.Command {
	cmd := subcommand.New("diff [RESOURCE|OBJECT]...", "Show how objects differ between two moments, as a diff of YAML")
	cmd.Long = `Shows how objects differ between two moments. For Secrets, it shows whether the data changed, but
not the data itself.

    pebbledash history diff deployments/web -n shop --from="10 minutes ago"
    pebbledash history diff -n shop --from=14:05 --to=14:10
    pebbledash history diff -n shop --from="3 days ago" --repository=s3://backups/prod`
	var f historyFlags
	f.add(cmd, environ)
	f.addBackups(cmd)
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "All namespaces, and cluster-wide objects.")
	from := cmd.Flags().String("from", "1h", "Start of the time range: "+historyclient.MomentHelp+".")
	to := cmd.Flags().String("to", "", "End of the time range, in the same format as --from. Defaults to the current time.")
	selectorText := selectorFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		targets, selector, err := f.selection(args, *selectorText)
		if err != nil {
			return err
		}
		return f.read(cmd, *from, *to, targets, func(hr *historyReader) error { return hr.printDiff(cmd, environ, targets, selector) })
	}
	return cmd
}

// printDiff prints how the objects differ between the ends of the reader's period.
func (hr *historyReader) printDiff(cmd *cobra.Command, environ []string, targets []target, selector labels.Selector) error {
	if err := hr.checkObjects(cmd.ErrOrStderr(), targets); err != nil {
		return err
	}
	hr.onlyChanged = true
	err := display.Output(cmd, environ, func(out io.Writer) error {
		d := differ{reader: hr, out: out, coloured: display.IsColoured(cmd.OutOrStdout(), environ)}
		// Only the first and the last version of each object are compared.
		var first, last *historypb.Version
		show := func() error {
			if last == nil || last.Revision <= hr.head.From {
				return nil
			}
			return d.show(first, last, func(versions ...*unstructured.Unstructured) bool { return matches(selector, versions...) })
		}
		_, err := hr.distinctVersions(targets, func(t target, v *historypb.Version) error {
			if err := hr.checkCoverage(); err != nil {
				return err
			}
			if !t.explicit && historyclient.IsHeartbeat(t.key, string(v.Key)) {
				return nil
			}
			if last != nil && string(last.Key) == string(v.Key) {
				last = v
				return nil
			}
			err := show()
			first = v
			last = v
			return err
		})
		if err != nil {
			return err
		}
		return show()
	})
	if err != nil {
		return err
	}
	if hr.head != nil && hr.head.To <= 1 {
		fmt.Fprintln(cmd.ErrOrStderr(), "note: the store was still empty at the end of this period")
	}
	// An empty diff would wrongly suggest that nothing changed.
	if err := hr.checkCoverage(); err != nil {
		return err
	}
	return hr.checkComplete(targets, v1alpha1.WithheldAll)
}

// differ writes diffs.
type differ struct {
	reader   *historyReader
	out      io.Writer
	coloured bool
}

// show writes the diff of one object, given its oldest and newest versions in the time range.
func (d *differ) show(oldest, newest *historypb.Version, filter func(...*unstructured.Unstructured) bool) error {
	if oldest.Revision > d.reader.head.From {
		// The object did not exist at the start of the time range.
		oldest = nil
	}
	before, noteBefore := decodeVersion(oldest)
	after, noteAfter := decodeVersion(newest)
	name := display.Printable(newest.Key)
	if noteBefore+noteAfter != "" {
		// Compare the notes too, to tell an empty value from a missing key.
		if noteBefore == noteAfter && string(oldest.GetValue()) == string(newest.GetValue()) {
			return nil
		}
		_, err := fmt.Fprintf(d.out, "%s differs: %s\n", name, strings.Trim(noteBefore+", "+noteAfter, ", "))
		return err
	}
	if (before == nil && after == nil) || !filter(before, after) {
		return nil
	}
	text, err := objects.Diff(before, after, d.title(name, oldest, d.reader.head.From), d.title(name, newest, d.reader.head.To))
	if err != nil {
		return err
	}
	if err := display.WriteDiff(d.out, text, d.coloured); err != nil || before == nil || after == nil {
		return err
	}
	if objects.MayHideChange(oldest.Value, newest.Value) {
		_, err = fmt.Fprintf(d.out, "%s may differ in fields that this binary does not know\n", name)
	}
	return err
}

func (d *differ) title(name string, v *historypb.Version, at int64) string {
	if v == nil || v.Deleted {
		return fmt.Sprintf("%s\tdid not exist at revision %d", name, at)
	}
	return fmt.Sprintf("%s\trevision %d, %s", name, v.Revision, display.FormatTime(v.Time))
}

// decodeVersion decodes the object in v. If decoding fails, it returns the reason as a note.
func decodeVersion(v *historypb.Version) (obj *unstructured.Unstructured, note string) {
	if v == nil || v.Deleted {
		return nil, ""
	}
	obj, err := objects.Decode(v.Value)
	if err != nil && !errors.Is(err, objects.ErrMetadataOnly) {
		return nil, terminal.EscapeLine(err.Error())
	}
	return obj, ""
}

// newHistoryManifests returns the "history manifests" command.
func newHistoryManifests(environ []string) *cobra.Command {
	cmd := subcommand.New("manifests [RESOURCE|OBJECT]...", "Print objects as they were at a moment, as manifests for kubectl apply")
	cmd.Long = `Prints objects as they were at a given time, ordered so that kubectl can apply them. Fields that the
server sets are omitted. Objects that controllers create are omitted too, unless you name them.
To undo an accident, use "history apply", which runs many more checks.

    pebbledash history manifests -n shop --at="10 minutes ago" > shop.yaml
    pebbledash history manifests configmaps/settings -n shop --at=14:05`
	var f historyFlags
	f.add(cmd, environ)
	f.addBackups(cmd)
	cmd.Flags().BoolVarP(&f.allNamespaces, "all-namespaces", "A", false, "Include objects from all namespaces, and cluster-scoped objects.")
	at := cmd.Flags().String("at", "now", "Moment: "+historyclient.MomentHelp+".")
	selectorText := selectorFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		targets, selector, err := f.selection(args, *selectorText)
		if err != nil {
			return err
		}
		if strings.TrimSpace(*at) == "" { // An unset shell variable yields "", which would select every version.
			return subcommand.UsageError{Err: errors.New("--at must not be empty; use a value such as " + historyclient.MomentHelp)}
		}
		return f.read(cmd, *at, *at, targets, func(hr *historyReader) error { return hr.printManifests(cmd, environ, targets, selector) })
	}
	return cmd
}

// printManifests prints the objects at the reader's moment.
func (hr *historyReader) printManifests(cmd *cobra.Command, environ []string, targets []target, selector labels.Selector) error {
	all, unreadable, err := hr.objectsAtMoment(targets, selector)
	if err == nil {
		err = printObjects(cmd, environ, all, unreadable)
	}
	if hr.head == nil {
		return err
	}
	return errors.Join(err, hr.checkComplete(targets, v1alpha1.WithheldExisting))
}

// printObjects prints the objects, and warns about any that are risky to apply. It fails if an object was unreadable.
func printObjects(cmd *cobra.Command, environ []string, all []*unstructured.Unstructured, unreadable []string) error {
	err := display.Output(cmd, environ, func(out io.Writer) error { return writeManifests(out, all) })
	for _, obj := range all {
		if reason, _ := undo.Caution(obj); reason != "" {
			name := path.Join(obj.GetKind(), obj.GetNamespace(), obj.GetName())
			fmt.Fprintf(cmd.ErrOrStderr(), "note: check %s before you apply it: %s\n", terminal.EscapeLine(name), reason)
		}
	}
	if err != nil || len(unreadable) == 0 {
		return err
	}
	return fmt.Errorf("cannot print %d of the objects:\n%s", len(unreadable), strings.Join(unreadable, "\n"))
}

// objectsAtMoment returns the objects at the requested moment, sorted for kubectl apply. It also returns a message for
// each object that it cannot read.
func (hr *historyReader) objectsAtMoment(targets []target, selector labels.Selector) (all []*unstructured.Unstructured, unreadable []string, err error) {
	// Read the most specific targets first, because each key is handled only by the first target that contains it. A
	// wider target could filter out an object that the user named.
	empty, err := hr.distinctVersions(mostSpecificFirst(targets), func(t target, v *historypb.Version) error {
		if err := hr.checkCoverage(); err != nil {
			return err
		}
		obj, err := objects.Decode(v.Value)
		switch {
		case err != nil && !t.explicit && errors.Is(err, objects.ErrNotObject):
			// Skip values that are not Kubernetes objects, such as those that kube-apiservers use to coordinate
			// with each other.
		case err != nil:
			unreadable = append(unreadable, fmt.Sprintf("%s: %v", display.Printable(v.Key), err))
		case matches(selector, obj) && t.shouldPrint(obj):
			if losses := objects.Losses(v.Value); len(losses) > 0 {
				unreadable = append(unreadable, fmt.Sprintf("%s: cannot be printed as a manifest without losing "+
					"data: %s", display.Printable(v.Key), losses[0].Reason))
			} else {
				all = append(all, obj)
			}
		}
		return nil
	})
	if err == nil {
		err = hr.checkCoverage() // The check above does not run if there is no version.
	}
	if err != nil {
		return nil, nil, err
	}
	if len(all)+len(unreadable) == 0 {
		return nil, nil, hr.noMatchError(targets)
	}
	for _, t := range empty {
		if t.end == "" {
			unreadable = append(unreadable, fmt.Sprintf("%s: it did not exist at revision %d", &t, hr.head.From))
		}
	}
	slices.SortStableFunc(all, objects.CompareApplyOrder)
	return all, unreadable, nil
}

// shouldPrint reports whether "history manifests" should print obj, which is one of the objects in t's key range.
func (t *target) shouldPrint(obj *unstructured.Unstructured) bool {
	_, omit := undo.Caution(obj)
	return t.specificity() == undo.ByName || (!objects.IsAutoCreated(obj) && !objects.HasCompleted(obj) && (!omit || t.specificity() == undo.ByResource))
}

func writeManifests(out io.Writer, all []*unstructured.Unstructured) error {
	for _, obj := range all {
		text, err := terminal.YAML(undo.Manifest(obj).Object)
		if err != nil {
			return fmt.Errorf("cannot write an object as YAML: %w", err)
		}
		if _, err := fmt.Fprintf(out, "---\n%s", text); err != nil {
			return err
		}
	}
	return nil
}
