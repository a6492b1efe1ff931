package options

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
	"github.com/pebbledash/pebbledash/pkg/jsonyaml"
)

// ConfigFileFlag is the flag that names the configuration file. As in etcd, the file overrides all other flags and
// variables.
const ConfigFileFlag = "config-file"

// section describes one YAML mapping in the configuration file: either the whole file or a nested block.
type section struct {
	// prefix turns a YAML key into a flag name. With the prefix "discovery-", the key "cert" sets --discovery-cert.
	prefix string
	// flags maps YAML keys to flag names. If a key is not in this map, its flag name is the prefix followed by the key.
	flags map[string]string
	// ignoredKeys holds the YAML keys that Pebbledash ignores. Each value explains why.
	ignoredKeys map[string]string
	// refusedKeys maps each key that restricts access in etcd, and is not read here, to the key that replaces it.
	refusedKeys map[string]string
	// sections are the nested sections, by key.
	sections map[string]section
	// If onlyListed is set, a YAML key is ignored unless it is listed in section.flags.
	onlyListed bool
}

const whySmallRequests = "requests to the discovery service are small"

var (
	discoverySecure = section{prefix: "discovery-"}
	discoveryAuth   = section{prefix: "discovery-", flags: map[string]string{
		"username": "discovery-user", "token": "discovery-auth-token",
	}}
	discoveryParts = map[string]section{"secure": discoverySecure, "auth": discoveryAuth}
	// rootSection is the layout of etcd's configuration file.
	rootSection = section{
		flags:       map[string]string{"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"},
		ignoredKeys: map[string]string{"grpc-additional-server-options": "it is for programs that embed etcd"},
		sections: map[string]section{
			"client-transport-security": {
				flags: map[string]string{
					"allowed-cn": "client-cert-allowed-cn", "allowed-hostname": "client-cert-allowed-hostname",
					"allowed-hostnames": "client-cert-allowed-hostname", "crl-file": "client-crl-file",
					"client-cert": "client-cert-file", "client-key": "client-key-file",
				},
				ignoredKeys: map[string]string{"skip-client-san-verification": "clients may connect from anywhere"},
			},
			"peer-transport-security": {prefix: "peer-", flags: map[string]string{
				"allowed-cn": "peer-cert-allowed-cn", "allowed-hostname": "peer-cert-allowed-hostname",
				"allowed-hostnames": "peer-cert-allowed-hostname",
			}},
			// In etcd's configuration file, only the next two sections can set a certificate revocation list. They are
			// named after fields of etcd's embed.Config.
			"clienttlsinfo":  tlsInfo("client"),
			"peertlsinfo":    tlsInfo("peer"),
			"socket-options": {prefix: "socket-"},
			"discovery-config": {prefix: "discovery-", sections: map[string]section{
				"client": {prefix: "discovery-", sections: discoveryParts, ignoredKeys: map[string]string{
					"max-request-bytes": whySmallRequests, "max-recv-bytes": whySmallRequests,
				}},
				"secure": discoverySecure, "auth": discoveryAuth,
			}},
		},
	}
)

// tlsInfo returns the section ClientTLSInfo or PeerTLSInfo.
func tlsInfo(side string) section {
	return section{onlyListed: true, flags: map[string]string{"crlfile": side + "-crl-file"}, refusedKeys: map[string]string{
		"allowedcn": side + "-transport-security.allowed-cn", "allowedhostname": side + "-transport-security.allowed-hostname",
		"ciphersuites": "cipher-suites",
	}}
}

// fileReader sets flags from a configuration file.
type fileReader struct {
	fs *pflag.FlagSet
	// setBy maps each flag to the YAML key that has set it.
	setBy    map[string]string
	warnings []string
	errs     []error
}

// ApplyFile sets flags from a YAML configuration file in etcd's format. fs must hold the flags of o. As in etcd, keys
// are case-insensitive.
func (o *Options) ApplyFile(fs *pflag.FlagSet, data []byte) (warnings []string, err error) {
	o.fromFile = true
	r := &fileReader{fs: fs, setBy: map[string]string{}}
	root, err := r.parse(data)
	if err == nil {
		r.read("", root, rootSection)
		r.checkPlace("client-cert-auth", "cert-file", "client-transport-security.")
		r.checkPlace("peer-skip-client-san-verification", "peer-cert-file", "peer-transport-security.")
		err = errors.Join(r.errs...)
	}
	if err != nil {
		return r.warnings, fmt.Errorf("--%s: %w", ConfigFileFlag, err)
	}
	return r.warnings, nil
}

// checkPlace refuses a flag that admits more callers, if it is outside the section that has the certificate. etcd ignores
// it there.
func (r *fileReader) checkPlace(flag, certFlag, section string) {
	isInSection := func(name string) bool { return strings.HasPrefix(r.setBy[name], section) }
	if isOn, _ := r.fs.GetBool(flag); isOn && r.setBy[flag] != "" && !isInSection(flag) && isInSection(certFlag) {
		r.errs = append(r.errs, fmt.Errorf("%s: etcd ignores the key in this place; remove it, or write it as %s%s",
			r.setBy[flag], section, strings.TrimPrefix(flag, "peer-")))
	}
}

// parse returns the first YAML document in data, or nil if that document is empty.
func (r *fileReader) parse(data []byte) (*yaml.Node, error) {
	documents := yaml.NewDecoder(bytes.NewReader(jsonyaml.Normalize(data)))
	var first, second yaml.Node
	if err := documents.Decode(&first); errors.Is(err, io.EOF) {
		r.warnings = append(r.warnings, "the configuration file is empty: all settings have their defaults")
		return nil, nil
	} else if err != nil {
		return nil, explain(data, err)
	}
	if err := documents.Decode(&second); !errors.Is(err, io.EOF) {
		r.warnings = append(r.warnings, "the configuration file has more than one document: only the part before \"---\" is used, as in etcd")
	}
	return first.Content[0], nil
}

// explain adds the probable cause to a YAML error.
func explain(data []byte, err error) error {
	if bytes.IndexByte(data, 0) >= 0 {
		return fmt.Errorf("the file contains NUL bytes, so it may be in UTF-16; save it as UTF-8: %w", err)
	}
	for i, line := range bytes.Split(data, []byte("\n")) {
		switch {
		case !utf8.Valid(line):
			return fmt.Errorf("line %d is not in UTF-8: save the file as UTF-8: %w", i+1, err)
		case bytes.HasPrefix(bytes.TrimLeft(line, " "), []byte("\t")) && len(bytes.TrimSpace(line)) > 0:
			return fmt.Errorf("line %d is indented with a tab, but YAML needs spaces: %w", i+1, err)
		case bytes.Contains(line, []byte("\u00a0")):
			return fmt.Errorf("line %d has a non-breaking space, which YAML does not accept as a space: %w", i+1, err)
		case bytes.HasPrefix(line, []byte("```")):
			return fmt.Errorf("line %d is a Markdown code fence, not YAML; remove it: %w", i+1, err)
		}
	}
	return err
}

func (r *fileReader) addError(n *yaml.Node, format string, args ...any) {
	r.errs = append(r.errs, fmt.Errorf("line %d: %w", n.Line, fmt.Errorf(format, args...)))
}

// read sets the flags that correspond to the keys of the YAML mapping n. The path argument locates n in the file, as
// in "discovery-config.client.", and is empty at the top level.
func (r *fileReader) read(path string, n *yaml.Node, s section) {
	if n == nil || isEmpty(n) {
		return
	}
	if n = resolveAlias(n); n.Kind != yaml.MappingNode {
		r.addError(n, "%s must be a YAML mapping, such as \"name: value\"", cmp.Or(strings.TrimSuffix(path, "."), "the file"))
		return
	}
	var keys map[string]yaml.Node
	if err := n.Decode(&keys); err != nil { // such as a duplicate key
		r.errs = append(r.errs, err)
		return
	}
	for _, fileKey := range slices.Sorted(maps.Keys(keys)) {
		value := keys[fileKey]
		key := strings.ToLower(fileKey)
		if inner, ok := s.sections[key]; ok {
			r.read(path+key+".", &value, inner)
			continue
		}
		r.set(path+fileKey, key, &value, s)
	}
}

// set sets the flag that corresponds to a key of the configuration file.
func (r *fileReader) set(path, key string, n *yaml.Node, s section) {
	if other := s.refusedKeys[key]; other != "" && !isEmpty(n) {
		r.addError(n, "%s: the key is not supported; use %s", path, other)
		return
	}
	reason := s.ignoredKeys[key]
	if s.onlyListed && s.flags[key] == "" {
		reason = "only CRLFile is read from this section"
	}
	if reason != "" {
		r.warnings = append(r.warnings, path+" has no effect: "+reason)
		return
	}
	flag := r.lookup(key, s)
	if flag == nil {
		r.reportUnknown(path, key, n, s)
		return
	}
	if isUnset(flag, n) {
		return
	}
	text, err := fileValue(flag, n)
	if other := r.setBy[flag.Name]; other != "" {
		if text != flag.Value.String() {
			r.addError(n, "%s: sets the same flag as %s", path, other)
		}
		return
	}
	r.setBy[flag.Name] = path
	if err == nil {
		err = Explain(r.fs, r.fs.Set(flag.Name, text))
	}
	if err != nil {
		r.addError(n, "%s: %w", path, err)
	}
	if d, err := r.fs.GetDuration(flag.Name); err == nil && d > 0 && d < time.Millisecond && !strings.HasSuffix(resolveAlias(n).Value, "s") {
		r.warnings = append(r.warnings, fmt.Sprintf("%s is only %v: a number without a unit means nanoseconds, as in etcd", path, d))
	}
}

// lookup returns the flag that corresponds to key in section s, or nil if there is none.
func (r *fileReader) lookup(key string, s section) *pflag.Flag {
	name, ok := s.flags[key]
	if !ok {
		name = s.prefix + key
	}
	flag := r.fs.Lookup(name)
	if flag == nil && s.prefix != "" && strings.HasPrefix(key, s.prefix) {
		// The key already begins with the section's prefix, so avoid adding the prefix twice.
		return r.lookup(strings.TrimPrefix(key, s.prefix), s)
	}
	if flag == nil || isCommandFlag(name) {
		return nil
	}
	return flag
}

// reportUnknown reports an error for a key that looks misspelt. Other unknown keys, which etcd ignores, get a warning.
func (r *fileReader) reportUnknown(path, key string, n *yaml.Node, s section) {
	known := slices.Collect(maps.Keys(s.sections))
	known = slices.AppendSeq(known, maps.Keys(s.flags))
	r.fs.VisitAll(func(f *pflag.Flag) {
		if name, ok := strings.CutPrefix(f.Name, s.prefix); ok && !isCommandFlag(f.Name) {
			known = append(known, name)
		}
	})
	if suggestion := nearest(key, known); suggestion != "" {
		r.addError(n, "%s: there is no such key; did you mean %s?", path, strings.TrimSuffix(path, path[strings.LastIndex(path, ".")+1:])+suggestion)
		return
	}
	r.warnings = append(r.warnings, path+" has no effect: it is not a setting of Pebbledash or etcd")
}

func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// isUnset reports whether an empty value leaves the flag at its default.
func isUnset(flag *pflag.Flag, n *yaml.Node) bool {
	switch n = resolveAlias(n); {
	case flag.Name == "resource-groups" && n.Tag == "!!str":
		return false // The empty string puts all keys in one raft group.
	case strings.Contains(flag.Name, "-cert-allowed-") && len(n.Content) > 0:
		return false // To etcd, a list of empty names allows no other name.
	}
	return isEmpty(n)
}

// isEmpty reports whether a value is empty.
func isEmpty(n *yaml.Node) bool {
	n = resolveAlias(n)
	if n.Kind == yaml.ScalarNode {
		return n.Tag == "!!null" || strings.TrimSpace(n.Value) == ""
	}
	return !slices.ContainsFunc(n.Content, func(n *yaml.Node) bool { return resolveAlias(n).Kind != yaml.ScalarNode || !isEmpty(n) })
}

// fileValue converts a YAML value to the text that the flag would have on the command line.
func fileValue(flag *pflag.Flag, n *yaml.Node) (string, error) {
	n = resolveAlias(n)
	switch n.Kind {
	case yaml.ScalarNode:
		return scalar(flag, n), nil
	case yaml.SequenceNode:
		var parts []string
		for _, element := range n.Content {
			element = resolveAlias(element)
			if element.Kind != yaml.ScalarNode {
				return "", errors.New("a list must not contain other lists or maps")
			}
			if isEmpty(element) {
				continue
			}
			text := scalar(flag, element)
			if strings.Contains(flag.Name, "-allowed-") { // Quote a certificate's name, as it may contain a comma.
				text = `"` + strings.ReplaceAll(text, `"`, `""`) + `"`
			}
			parts = append(parts, text)
		}
		// In brackets, a comma may be meant as a decimal point, which the flag's parser must see.
		if flagforms.AddsUp(flag) && n.Style != yaml.FlowStyle {
			return strings.Join(parts, flagforms.RepeatSeparator), nil
		}
		return strings.Join(parts, ","), nil
	case yaml.DocumentNode, yaml.MappingNode, yaml.AliasNode:
	}
	return "", errors.New("the setting must be a single value or a list, not a map")
}

// scalar converts one YAML scalar to a flag value. It trims all strings except the password, and never rounds a number.
func scalar(flag *pflag.Flag, n *yaml.Node) string {
	text := strings.TrimSpace(n.Value)
	if flag.Name == passwordFlag {
		return n.Value
	}
	switch flag.Value.Type() {
	case "string", "strings", "urls":
		return text
	case "bool":
		switch strings.ToLower(text) {
		case "yes", "on", "y":
			return "true"
		case "no", "off", "n":
			return "false"
		}
		return strings.ToLower(text)
	case "duration":
		if nanoseconds, err := strconv.ParseInt(text, 0, 64); err == nil { // etcd's file gives durations in nanoseconds
			return time.Duration(nanoseconds).String()
		}
		return text
	}
	return wholeNumber(text)
}

// wholeNumber rewrites numbers such as 8e9 and 5.0 as plain integers. It returns any other text unchanged.
func wholeNumber(text string) string {
	if !strings.ContainsAny(text, ".eE") || strings.HasPrefix(text, "0x") {
		return text
	}
	f, err := strconv.ParseFloat(text, 64)
	if err != nil || f != float64(int64(f)) || f > 1<<53 || f < -1<<53 {
		return text
	}
	return strconv.FormatInt(int64(f), 10)
}
