#!/usr/bin/env bash
#
# generate.sh makes the generated files of v1alpha1 anew, with the generators of the
# versions of Kubernetes that go.mod names. Call it when types.go has changed.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

version_of() { go list -m -f '{{.Version}}' "$1"; }

deepcopy=$(.ci/tool "k8s.io/code-generator/cmd/deepcopy-gen@$(version_of k8s.io/apimachinery)")
openapi=$(.ci/tool "k8s.io/kube-openapi/cmd/openapi-gen@$(version_of k8s.io/kube-openapi)")

package=github.com/pebbledash/pebbledash/gateway/operators/v1alpha1
folder=gateway/operators/v1alpha1
"$deepcopy" --go-header-file=/dev/null --output-file=zz_generated.deepcopy.go "$package"
"$openapi" --go-header-file=/dev/null --report-filename=/dev/null \
	--output-dir="$folder" --output-pkg="$package" --output-file=zz_generated.openapi.go \
	--output-model-name-file=zz_generated.model_name.go \
	--readonly-pkg=k8s.io/apimachinery/pkg/apis/meta/v1,k8s.io/apimachinery/pkg/runtime,k8s.io/apimachinery/pkg/version \
	k8s.io/apimachinery/pkg/apis/meta/v1 k8s.io/apimachinery/pkg/runtime k8s.io/apimachinery/pkg/version "$package"
