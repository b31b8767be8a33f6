package resptest

import (
	"flag"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/testenv"
)

var scriptSeed = flag.Uint64("script-seed", 1, "seed of TestGeneratedScripts")

func readLines(t *testing.T, path string) []string {
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(content)), "\n")
}

func connectToBoth(t *testing.T) (valkey, cambium session) {
	valkey = connect(t, redis.Options{Addr: startValkey(t)})
	valkey.expect("config set locale-collate C", "OK")
	return valkey, connect(t, redis.Options{Addr: startNode(t, node.Config{}).RESPAddr()})
}

// TestScriptsAgainstValkey covers common idioms and faults of gopher-lua. None may be refused.
func TestScriptsAgainstValkey(t *testing.T) {
	want, got := connectToBoth(t)
	for _, script := range readLines(t, "testdata/scripts.txt") {
		script = strings.ReplaceAll(script, `\n`, "\n")
		assert.Equal(t, want.do("eval", script, 1, "k", 2, 1.5), got.do("eval", script, 1, "k", 2, 1.5), script)
	}
}

// grammar maps each symbol to its alternatives.
type grammar map[string][]string

var grammarSymbol = regexp.MustCompile(`@[a-z]+`)

func readGrammar(t *testing.T, path string) grammar {
	g := grammar{}
	for _, line := range readLines(t, path) {
		if symbol, alternatives, ok := strings.Cut(line, ":"); ok && line[0] != '#' {
			g["@"+symbol] = append(g["@"+symbol], strings.Split(alternatives, " |")...)
		}
	}
	return g
}

// expand replaces the symbols in text. Beyond the given depth, it prefers first alternatives.
func (g grammar) expand(rng *rand.Rand, text string, depth int) string {
	return grammarSymbol.ReplaceAllStringFunc(text, func(symbol string) string {
		choice := g[symbol][rng.IntN(len(g[symbol]))]
		if depth <= 0 && strings.Contains(choice, "@") {
			choice = g[symbol][0]
		}
		return g.expand(rng, strings.TrimSpace(choice), depth-1)
	})
}

// scriptPrelude defines show, which records the number, types and exact values of its arguments,
// and try, which shows the results of a call, or only that it has failed.
const scriptPrelude = `local shown = {}
local function describe(v, depth)
	if type(v) == 'table' and depth < 2 then
		local fields = {}
		for key, value in pairs(v) do fields[#fields + 1] = describe(key, 2) .. '=' .. describe(value, depth + 1) end
		table.sort(fields)
		return '{' .. table.concat(fields, ',') .. '}'
	elseif type(v) == 'table' or type(v) == 'function' then return type(v)
	elseif type(v) == 'string' then return '"' .. v .. '"'
	elseif v ~= v then return 'NaN'
	elseif type(v) == 'number' and math.abs(v) < math.huge then return string.format('%.17g', v) end
	return tostring(v)
end
local function show(...)
	for i = 1, select('#', ...) do shown[#shown + 1] = describe(select(i, ...), 0) end
	shown[#shown + 1] = ';'
end
local function outcome(ok, ...) if ok then show(...) else show('failed') end end
local function try(...) outcome(pcall(...)) end
`

// TestGeneratedScripts requires that a random script gives Valkey's result or an explicit refusal.
func TestGeneratedScripts(t *testing.T) {
	valkey, cambium := connectToBoth(t)
	g, count := readGrammar(t, "testdata/lua.grammar"), testenv.Size(100, 1000, 10_000)
	for _, start := range []string{"@program", "@call", "@search"} {
		rng, refused := rand.New(rand.NewPCG(*scriptSeed, 0)), 0
		for range count {
			body := g.expand(rng, start, 4+rng.IntN(4))
			script := scriptPrelude + "try(function(...) " + body + " end, 7, 8) return shown"
			want, got := valkey.do("eval", script, 0), cambium.do("eval", script, 0)
			require.True(t, strings.HasPrefix(want, "["), "%s: %s", body, want)
			if strings.HasSuffix(got, "is not supported in scripts; nothing was written") {
				refused++
			} else {
				assert.Equal(t, want, got, "seed %d: %s", *scriptSeed, body)
			}
		}
		t.Logf("%s: %d of %d scripts were refused", start, refused, count)
		require.Less(t, refused, count/10, start)
	}
}
