package main

import (
	"debug/buildinfo"
	"encoding/hex"
	"os"
	"strings"

	"github.com/CycloneDX/cyclonedx-go"
)

// writeSBOM writes the software bill of materials in CycloneDX format.
func (r *release) writeSBOM(p *program) error {
	info, err := buildinfo.ReadFile(p.binary)
	if err != nil {
		return err
	}
	sum, err := checksum(p.binary)
	if err != nil {
		return err
	}
	components := []cyclonedx.Component{
		moduleComponent("std", strings.TrimPrefix(info.GoVersion, "go")),
		{Type: cyclonedx.ComponentTypeLibrary, Name: "glibc", BOMRef: "glibc", Version: p.libc},
	}
	refs := []string{components[0].BOMRef, components[1].BOMRef}
	for _, m := range info.Deps {
		if m.Replace != nil {
			m = m.Replace
		}
		c := moduleComponent(m.Path, m.Version)
		components = append(components, c)
		refs = append(refs, c.BOMRef)
	}
	main := moduleComponent(info.Main.Path, r.version)
	main.Type = cyclonedx.ComponentTypeApplication
	main.Hashes = &[]cyclonedx.Hash{{Algorithm: cyclonedx.HashAlgoSHA256, Value: hex.EncodeToString(sum)}}

	bom := cyclonedx.NewBOM()
	bom.Metadata = &cyclonedx.Metadata{Timestamp: r.time.Format("2006-01-02T15:04:05Z"), Component: &main}
	bom.Components = &components
	bom.Dependencies = &[]cyclonedx.Dependency{{Ref: main.BOMRef, Dependencies: &refs}}
	return r.write("pebbledash-"+r.version+"-linux-"+p.arch+".cdx.json", func(f *os.File) error {
		return cyclonedx.NewBOMEncoder(f, cyclonedx.BOMFileFormatJSON).SetPretty(true).Encode(bom)
	})
}

// moduleComponent returns the CycloneDX component that describes a Go module.
func moduleComponent(path, version string) cyclonedx.Component {
	url := "pkg:golang/" + path + "@" + strings.ReplaceAll(version, "+", "%2B")
	return cyclonedx.Component{Type: cyclonedx.ComponentTypeLibrary, BOMRef: url, Name: path, Version: version, PackageURL: url}
}
