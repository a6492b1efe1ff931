package historycmd

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/route"
)

// incompleteError lists the resources that a read of whole namespaces has left out.
type incompleteError []string

func (e incompleteError) Error() string {
	return "the result is incomplete; to do without the following, name the resources that you want, such as deployments,configmaps:\n  " +
		strings.Join(e, "\n  ")
}

// checkComplete returns an [incompleteError] if the last reads of the targets have left out any resource. which is a
// value of v1alpha1.FieldWithheld.
func (hr *historyReader) checkComplete(targets []target, which string) error {
	var missing incompleteError
	isInNamespace := !slices.ContainsFunc(targets, func(t target) bool { return t.namespace == "" })
	for _, path := range hr.head.GetNotKept() {
		name := terminal.EscapeLine(route.KubectlName(path))
		if path == "*" {
			name = "most resources"
		} else if isInNamespace && path != "namespaces" && objects.ScopeOf(path) == objects.ClusterWide {
			continue
		}
		missing = append(missing, name+": this member keeps no history of them, and the moment is before the last compaction; "+
			"--repository reads them from backups")
	}
	for _, t := range targets {
		if hr.kube == nil || t.explicit {
			continue // A member refuses a read of which it would withhold a part.
		}
		withheld, err := hr.withheld(t.kubeNamespace, which)
		if err != nil {
			return fmt.Errorf("cannot check that the result is complete: %w", err)
		}
		missing = append(missing, withheld...)
	}
	if len(missing) == 0 {
		return nil
	}
	return missing
}

// withheld describes each resource whose objects belong to the reader's period, but are hidden from the user.
func (hr *historyReader) withheld(namespace, which string) (lines []string, err error) {
	selected := fields.Set{
		v1alpha1.FieldWithheld: which, v1alpha1.FieldChanged: strconv.FormatBool(hr.onlyChanged),
		v1alpha1.FieldFrom: momentText(hr.from), v1alpha1.FieldTo: momentText(hr.to),
	}
	list, err := hr.kube.list(hr.ctx, namespace, metav1.ListOptions{FieldSelector: selected.AsSelector().String()})
	for _, name := range list.History.Withheld {
		if name == "*" {
			name = "some resources"
		}
		lines = append(lines, terminal.EscapeLine(name)+": you have no permission to list them")
	}
	return lines, err
}
