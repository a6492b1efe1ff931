package main

import (
	"regexp"
	"strings"
)

var (
	// afterTagPattern matches the output of "git describe" for a commit after a tag, such as v1.2.3-5-gabc123.
	afterTagPattern = regexp.MustCompile(`^v?(\d+\.\d+\.\d+)(?:-(.+))?-(\d+)-(g[0-9a-f]+)$`)
	// tagPattern matches the output of "git describe" for a tagged commit, such as v1.2.3.
	tagPattern = regexp.MustCompile(`^v?(\d+\.\d+\.\d+)(?:-(.+))?$`)
)

// packageVersion is a version in the form that deb and rpm packages use. Versions sort in this order: 1.0.0~rc.1,
// 1.0.0, 1.0.0+5.gabc, 1.0.1. A commit before the first git tag has the version 0.0.0~TIME.COMMIT.
type packageVersion struct{ number, prerelease, metadata string }

func (r *release) packageVersion() packageVersion {
	version, dirty := strings.CutSuffix(r.version, "-dirty")
	var v packageVersion
	var after []string
	if m := afterTagPattern.FindStringSubmatch(version); m != nil {
		v, after = packageVersion{number: m[1], prerelease: m[2]}, m[3:]
	} else if m := tagPattern.FindStringSubmatch(version); m != nil {
		v = packageVersion{number: m[1], prerelease: m[2]}
	} else {
		v = packageVersion{number: "0.0.0", prerelease: r.time.Format("20060102150405") + "." + version}
	}
	if dirty {
		after = append(after, "dirty")
	}
	v.prerelease, v.metadata = strings.ReplaceAll(v.prerelease, "-", "."), strings.Join(after, ".")
	return v
}
