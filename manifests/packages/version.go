package main

import (
	"fmt"
	"regexp"
)

// versionPattern matches the semantic versions that are also valid for images, deb and rpm.
var versionPattern = regexp.MustCompile(`^v(\d+\.\d+\.\d+)(?:-([0-9A-Za-z]+(?:\.[0-9A-Za-z]+)*))?$`)

// splitVersion returns the parts of a version for deb and rpm, where 1.0.0~rc.1 sorts before 1.0.0.
func splitVersion(version string) (number, prerelease string, err error) {
	m := versionPattern.FindStringSubmatch(version)
	if m == nil {
		return "", "", fmt.Errorf("version %q does not suit kubeadm and the package managers: use a form like v1.2.3 or v1.2.3-rc.1", version)
	}
	return m[1], m[2], nil
}
