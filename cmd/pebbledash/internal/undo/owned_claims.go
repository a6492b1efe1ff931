package undo

import (
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

// guardCustomResources refuses to recreate a custom resource without its deleted claims, because its operator would start
// it with empty volumes. Only a selection of less than a namespace can leave out such claims.
func (p *Plan) guardCustomResources() {
	byNamespace := map[string][]*Step{}
	for _, s := range p.writeSteps() {
		isCustom := slices.ContainsFunc(s.parents(), func(ref Ref) bool { return ref.Resource == crdResource })
		if isCustom && s.Action == Create && s.Namespace != "" && (s.specificity != ByScope || !p.Selector.Empty()) {
			byNamespace[s.Namespace] = append(byNamespace[s.Namespace], s)
		}
	}
	for namespace, steps := range byNamespace {
		err := p.Claims(namespace, func(c *Change) {
			if !c.Existed || !c.Deleted {
				return
			}
			claim, _ := objects.Decode(c.Old)
			for _, s := range steps {
				switch planned := p.byRef[c.Ref]; {
				case !s.Writes() || !seemsToOwn(s.old, c.Name, claim):
				case planned != nil:
					planned.onDemand = false
				default:
					s.skip(Refuse, fmt.Sprintf("it would start without the data of claim %s; undo the whole namespace, or name the claim too", c.Name))
				}
			}
		})
		for _, s := range steps {
			if err != nil && s.Writes() {
				s.addRisk(fmt.Sprintf("if its volume claims were deleted, it gets new, empty ones (cannot read the claims: %v)", err))
			}
		}
	}
}

// seemsToOwn reports whether a claim belongs to obj. Operators often make claims through a StatefulSet, which leaves no
// owner reference but has obj's name. claim is nil if it is unreadable.
func seemsToOwn(obj *unstructured.Unstructured, claimName string, claim *unstructured.Unstructured) bool {
	return strings.Contains("-"+claimName+"-", "-"+obj.GetName()+"-") ||
		(claim != nil && slices.ContainsFunc(claim.GetOwnerReferences(), func(o metav1.OwnerReference) bool { return o.UID == obj.GetUID() }))
}
