<?php

// Creates a table and inserts rows with PDO.

declare(strict_types=1);

$dsn = 'pgsql:' . getenv('TARGET');
$database = new PDO($dsn);
$database->exec('CREATE TABLE pdo_rows (token text)');

for ($number = 0;; $number++) {
    try {
        $database ??= new PDO($dsn);
        $database->beginTransaction();
        // PDO sends DEALLOCATE before the commit, which aborts the transaction behind a pooler.
        $database->prepare('INSERT INTO pdo_rows VALUES (?)')->execute(["pdo-$number"]);
        if ($database->commit()) {
            echo "pdo-$number\n";
        }
    } catch (PDOException $error) {
        error_log($error->getMessage());
        $database = null;
    }
    usleep(200_000);
}
