<?php
/** Adapts each CREATE TABLE of the standard input, without WordPress or a server. A line of JSON each way. */

require __DIR__ . '/../../../provisioning/php/ndb-statements.php';

set_error_handler(function ($level, $message, $file, $line) {
    throw new ErrorException($message, 0, $level, $file, $line);
});
while ($line = fgets(STDIN)) {
    $findings = new Haproof\Ndb\Findings();
    $sql = Haproof\Ndb\adapt_statement(json_decode($line), fn() => null, $findings);
    echo json_encode([$sql, $findings->remarks, $findings->problems]), "\n";
}
