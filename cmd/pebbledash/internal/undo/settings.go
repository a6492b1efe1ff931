package undo

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
)

var (
	secrets    = schema.GroupResource{Resource: "secrets"}
	configMaps = schema.GroupResource{Resource: "configmaps"}

	// podSpecPaths lists where workloads have the spec of their pods.
	podSpecPaths = []string{"spec", "spec.template.spec", "spec.jobTemplate.spec.template.spec"}
	// settingFields maps the fields of a pod's spec that refer to a Secret or a ConfigMap to that resource.
	settingFields = map[string]schema.GroupResource{
		"secret": secrets, "secretRef": secrets, "secretKeyRef": secrets,
		"configMap": configMaps, "configMapRef": configMaps, "configMapKeyRef": configMaps,
	}
)

// linkSettings keeps a workload from coming back without a deleted Secret or ConfigMap that it uses. It might otherwise
// make a new password. A workload that the user has named comes back anyway.
func (p *Plan) linkSettings() {
	for _, s := range p.writeSteps() {
		var used []Ref
		for _, path := range podSpecPaths {
			if spec, _ := nested(s.After, strings.Split(path, ".")...).(map[string]any); spec["containers"] != nil {
				used = appendSettings(used, s.Namespace, spec)
			}
		}
		for _, ref := range used {
			switch setting := p.byRef[ref]; {
			case setting == nil || !setting.isDeleted || s.specificity == ByName:
			case setting.Action == Create:
				s.needs = append(s.needs, setting)
			case setting.Action == Refuse && !setting.Encrypted: // For an encrypted one, the user decides with a flag.
				s.skip(Refuse, fmt.Sprintf("it would start without %s; to restore this workload anyway, name it on the command line", ref))
			}
		}
	}
}

// appendSettings appends the Secrets and ConfigMaps to which a part of a pod's spec refers.
func appendSettings(refs []Ref, namespace string, part any) []Ref {
	switch part := part.(type) {
	case []any:
		for _, item := range part {
			refs = appendSettings(refs, namespace, item)
		}
	case map[string]any:
		for _, field := range slices.Sorted(maps.Keys(part)) {
			resource, isReference := settingFields[field]
			reference, _ := part[field].(map[string]any)
			for _, nameField := range []string{"name", "secretName"} {
				if name, ok := reference[nameField].(string); ok && isReference {
					refs = append(refs, Ref{resource, namespace, name})
				}
			}
			refs = appendSettings(refs, namespace, part[field])
		}
	}
	return refs
}
