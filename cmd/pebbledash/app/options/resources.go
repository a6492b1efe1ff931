package options

// warnOf adds the warnings about the names of resources in a flag.
func (c *CompletedConfig) warnOf(flag string, warnings []string) {
	for _, w := range warnings {
		c.Warnings = append(c.Warnings, "--"+flag+": "+w)
	}
}
