package objects

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pebbledash/pebbledash/storage/route"
)

// CustomResource holds the name and scope of a resource that a CustomResourceDefinition defines.
type CustomResource struct {
	Plural, Group string
	Scope         Scope
}

// String returns the name by which kubectl knows the resource. This is also the name of the resource's
// CustomResourceDefinition.
func (c CustomResource) String() string { return c.Plural + "." + c.Group }

// CustomResourceOf returns the resource that a CustomResourceDefinition describes. It also reports whether the given
// name refers to this resource. As in kubectl, the name may be a plural, singular, short name or kind, with an optional
// ".group" suffix.
func CustomResourceOf(definition *unstructured.Unstructured, name string) (c CustomResource, ok bool) {
	text := func(fields ...string) string {
		s, _, _ := unstructured.NestedString(definition.Object, append([]string{"spec"}, fields...)...)
		return s
	}
	c = CustomResource{Plural: text("names", "plural"), Group: text("group"), Scope: Namespaced}
	if text("scope") == "Cluster" {
		c.Scope = ClusterWide
	}
	names, _, _ := unstructured.NestedStringSlice(definition.Object, "spec", "names", "shortNames")
	names = append(names, c.Plural, text("names", "singular"), strings.ToLower(text("names", "kind")))
	_, unversioned, _ := strings.Cut(route.WithoutVersion(strings.ToLower(name)), ".")
	name, group, grouped := strings.Cut(strings.ToLower(name), ".")
	ok = name != "" && slices.Contains(names, name) && (!grouped || group == c.Group || unversioned == c.Group)
	return c, ok && c.Plural != "" && c.Group != ""
}

// convertCRDToV1 converts a CustomResourceDefinition from v1beta1 to v1. kube-apiserver still stores definitions as
// v1beta1, but no longer serves that version.
func convertCRDToV1(obj *unstructured.Unstructured) {
	spec, ok := obj.Object["spec"].(map[string]any)
	if !ok || obj.GetAPIVersion() != "apiextensions.k8s.io/v1beta1" {
		return
	}
	obj.SetAPIVersion("apiextensions.k8s.io/v1")
	versions, _ := spec["versions"].([]any)
	if name, ok := spec["version"].(string); ok && len(versions) == 0 {
		versions = []any{map[string]any{"name": name, "served": true, "storage": true}}
		spec["versions"] = versions
	}
	delete(spec, "version")
	// The v1beta1 format stores these fields once for the whole CRD, whereas v1 repeats them in each entry of
	// spec.versions.
	for field, v1Field := range map[string]string{
		"validation": "schema", "subresources": "subresources", "additionalPrinterColumns": "additionalPrinterColumns",
		"selectableFields": "selectableFields",
	} {
		shared, ok := spec[field]
		delete(spec, field)
		for _, v := range versions {
			if v, isMap := v.(map[string]any); isMap && ok && v[v1Field] == nil {
				v[v1Field] = shared
			}
		}
	}
	for _, v := range versions {
		v, _ := v.(map[string]any)
		columns, _ := v["additionalPrinterColumns"].([]any)
		for _, c := range columns {
			if c, ok := c.(map[string]any); ok && c["JSONPath"] != nil {
				c["jsonPath"] = c["JSONPath"]
				delete(c, "JSONPath")
			}
		}
	}
	conversion, _ := spec["conversion"].(map[string]any)
	if client, ok := conversion["webhookClientConfig"]; ok {
		conversion["webhook"] = map[string]any{"clientConfig": client, "conversionReviewVersions": conversion["conversionReviewVersions"]}
		delete(conversion, "webhookClientConfig")
	}
	delete(conversion, "conversionReviewVersions")
}
