package options

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"
)

const envPrefix = "ETCD_"

// ApplyEnv sets flags from their ETCD_ variables, such as --data-dir from ETCD_DATA_DIR. Flags from the command line
// take precedence. environ has the form of os.Environ.
//
// The returned error joins all errors. The warnings never contain a variable's value.
func ApplyEnv(fs *pflag.FlagSet, environ []string) (warnings []string, err error) {
	// If a flag or a variable names a configuration file, ignore all other environment variables.
	if file := fs.Lookup(ConfigFileFlag); file != nil && file.Value.String() != "" {
		return nil, nil
	} else if file != nil && !file.Changed {
		for _, kv := range environ {
			key, value, _ := strings.Cut(kv, "=")
			if path := cleanValue(value); cleanKey(key) == envName(ConfigFileFlag) && path != "" {
				return nil, fs.Set(ConfigFileFlag, path)
			}
		}
	}
	var errs []error
	var unknown []string
	for _, kv := range environ {
		key, value, _ := strings.Cut(kv, "=")
		key = cleanKey(key)
		if !strings.HasPrefix(key, envPrefix) {
			if name := strings.ToUpper(key); strings.HasPrefix(name, envPrefix) && fs.Lookup(flagOfEnv(name)) != nil {
				warnings = append(warnings, fmt.Sprintf("unrecognized environment variable %s: did you mean %s?", key, name))
				unknown = append(unknown, key)
			}
			continue
		}
		name := flagOfEnv(key)
		flag := fs.Lookup(name)
		switch {
		case value == "" || (name == ConfigFileFlag && cleanValue(value) == ""): // An empty variable counts as unset.
		case flag == nil || (isCommandFlag(name) && !flag.Changed) || key != envName(name):
			warnings = append(warnings, "unrecognized environment variable "+key)
			unknown = append(unknown, key)
		case flag.Changed:
			warnings = append(warnings, fmt.Sprintf("environment variable %s is shadowed by flag --%s", key, name))
		default:
			clean := cleanValue(value)
			if hasPassword(name) {
				clean = cleanLogin(name, value)
			}
			if clean != value {
				warnings = append(warnings, fmt.Sprintf("ignoring the whitespace or quotation marks around the value "+
					"of environment variable %s", key))
			}
			// To etcd, a pair of quotation marks is an allowed name, and shuts out all others.
			if clean == "" && !strings.Contains(name, "-cert-allowed-") {
				continue
			}
			if strings.Contains(strings.ReplaceAll(clean, "\t", " "), " #") && !hasPassword(name) {
				// Leave the value out of the error message, because the value may be a secret.
				errs = append(errs, fmt.Errorf("%s: the value contains a comment (#); in an environment file, put comments on separate lines", key))
				continue
			}
			if serr := fs.Set(name, clean); serr != nil {
				errs = append(errs, fmt.Errorf("%s: %w", key, Explain(fs, serr)))
			}
		}
	}
	for _, key := range unknown {
		errs = append(errs, checkNotMisspelt(fs, key))
	}
	return warnings, errors.Join(errs...)
}

// vitalFlags say where the data is, and who is admitted. Without one of them, a member would start empty or open.
var vitalFlags = strings.Fields(`data-dir wal-dir client-cert-auth trusted-ca-file client-crl-file client-cert-allowed-cn
	client-cert-allowed-hostname peer-client-cert-auth peer-trusted-ca-file peer-crl-file peer-cert-allowed-cn peer-cert-allowed-hostname`)

// checkNotMisspelt refuses an unknown variable that seems to be meant for one of the vitalFlags, unless that flag is set.
func checkNotMisspelt(fs *pflag.FlagSet, key string) error {
	name := nearest(flagOfEnv(strings.ToUpper(key)), vitalFlags)
	if flag := fs.Lookup(name); flag == nil || flag.Changed {
		return nil
	}
	return fmt.Errorf("%s: there is no such variable; did you mean %s? If not, unset it", key, envName(name))
}

// hasPassword reports whether a flag's value may hold any characters.
func hasPassword(flag string) bool { return flag == passwordFlag || flag == "from-user" }

// cleanLogin strips only what cannot be part of a password: blanks before the name in name:password, and quotation marks
// around both.
func cleanLogin(flag, value string) string {
	if flag == passwordFlag {
		return value
	}
	trimmed := strings.TrimSpace(value)
	for _, mark := range []string{`"`, `'`} {
		if inner, ok := strings.CutPrefix(trimmed, mark); ok && strings.HasSuffix(inner, mark) {
			return strings.TrimSuffix(inner, mark)
		}
	}
	return strings.TrimLeft(value, " \t")
}

func envName(flag string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

func flagOfEnv(name string) string {
	return strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(name, envPrefix), "_", "-"))
}

// cleanKey strips a byte order mark, blanks and "export " from a name that came from an environment file.
func cleanKey(key string) string {
	return strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(strings.TrimPrefix(key, "\ufeff")), "export "))
}

// cleanValue strips surrounding white space and quotation marks, which Docker keeps when it reads an environment file.
func cleanValue(value string) string {
	value = strings.TrimSpace(value)
	for _, mark := range []string{`"`, `'`} {
		if inner, ok := strings.CutPrefix(value, mark); ok && len(value) > 1 && strings.HasSuffix(inner, mark) {
			return strings.TrimSpace(strings.TrimSuffix(inner, mark))
		}
	}
	return value
}
