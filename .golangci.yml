# make lint runs these linters. internal/testing/tidy checks the conventions that no linter knows.
version: "2"
linters:
  default: none
  enable: [forbidigo, godox, lll, revive, staticcheck, unparam, unused]
  settings:
    forbidigo:
      forbid:
        - pattern: ^(grpc\.(NewClient|Dial|DialContext)|http\.(DefaultClient|DefaultTransport|Get|Post))$
          msg: it depends on proxy variables or TXT records; use package dial, api.Dial or a new http.Transport
    godox:
      keywords: [TODO, FIXME, XXX, HACK]
    lll:
      line-length: 160
      tab-width: 4
    revive:
      rules:
        - name: package-comments
        - name: exported
          arguments: [disable-stuttering-check]
        - name: file-length-limit
          arguments: [{max: 600}]
    staticcheck:
      # The defaults of the staticcheck command.
      checks: [all, -QF*, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -ST1023]
  exclusions:
    rules:
      - linters: [forbidigo]
        path: _test\.go$|^distrib/internal/base/dial/
      # The helpers of a test often get one value, or have a signature that a table dictates.
      - linters: [unparam]
        path: _test\.go$
      # A row of a Markdown table in a raw string cannot be wrapped.
      - linters: [lll]
        source: '^\| '
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
